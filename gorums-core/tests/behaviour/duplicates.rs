//! Tests that a method cannot be registered twice.

use gorums_core::testing::Network;
use gorums_core::{MembersOnly, Methods, Server, System};

use crate::common::Test;

#[test]
#[should_panic = "the method test.Test.Echo was added twice"]
fn server_rejects_a_second_service_with_the_same_name() {
    let _ = Server::builder().add_service(Test::new(1)).add_service(Test::new(2));
}

#[test]
#[should_panic = "the method test.Test.Echo was added twice"]
fn callback_services_reject_a_restricted_duplicate() {
    let _ = Methods::from(Test::new(1)).add_service(MembersOnly(Test::new(2)));
}

#[tokio::test]
#[should_panic = "the method test.Test.Echo was added twice"]
async fn system_rejects_a_service_that_its_server_already_has() {
    let member = System::builder().own(1).node(1, "member:1");
    let member = member.server(Server::builder().add_service(Test::new(1)));

    let _ = member.with_incoming(Network::new().listen("member:1")).unwrap().add_service(Test::new(2));
}
