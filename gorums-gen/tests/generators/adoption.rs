//! Files that were written for ordinary gRPC or for Go, and adopt gorums in part.

use gorums_gen::{Builder, configure};
use prost_build::{Service, ServiceGenerator};

use crate::common::{HEADER, Project};

const LEASES: &str = "message M {}
service Lease {
  rpc Grant(M) returns (M) { option (gorums.quorumcall) = true; }
  rpc Revoke(M) returns (M);
  rpc Renew(stream M) returns (stream M);
  rpc Follow(M) returns (stream M);
}
service Backup { rpc Fetch(M) returns (stream M); }
service Keys {
  rpc Put(M) returns (M) { option (gorums.rpc) = true; }
  rpc Scan(M) returns (M);
}";

/// Stands in for tonic's generator.
struct Grpc;

impl ServiceGenerator for Grpc {
    fn generate(&mut self, service: Service, buf: &mut String) {
        for method in &service.methods {
            buf.extend(["struct Grpc", &method.proto_name, ";"]);
        }
    }
}

/// The names of the methods that gorums has generated, and of those that the gRPC generator has.
fn methods(project: &Project, builder: Builder) -> [String; 2] {
    project.compile(builder.grpc_generator(Box::new(Grpc))).unwrap();
    let code = project.output("test.rs");
    ["pub const ", "struct Grpc"].map(|prefix| {
        let names = code.split(prefix).skip(1).filter_map(|rest| rest.split([':', ';']).next());
        names.collect::<Vec<_>>().join(" ").to_lowercase()
    })
}

#[test]
fn ordinary_streams_are_left_to_grpc() {
    let generated = methods(&Project::with_items(LEASES), configure());
    assert_eq!(generated, ["grant revoke put scan", "grant revoke renew follow fetch"]);
}

#[test]
fn a_mixed_service_gives_gorums_only_its_marked_methods() {
    let project = Project::with_items(LEASES);
    let generated = methods(&project, configure().mixed_service(".test"));
    assert_eq!(generated, ["grant put", "grant revoke renew follow fetch put scan"]);
    let error = project.compile(configure().mixed_service("Leases")).unwrap_err();
    assert_eq!(error.messages(), ["mixed_service: no service matches `Leases`"]);
}

#[test]
fn an_imported_grpc_service_does_not_fail_the_build() {
    let own = format!("{HEADER}import \"other.proto\"; service S {{ rpc Own(M) returns (M); }}");
    for (service, name) in [
        ("Events { rpc Tail(M) returns (stream M); }", "tail"),
        ("Probe { rpc Latency(M) returns (M); }", "latency"),
        ("Name { rpc Get(M) returns (M); } message NameServer {}", "get"),
        ("SServer { rpc Get(M) returns (M); }", "get"),
    ] {
        let other =
            format!("{HEADER}message M {{}} service Plain {{ rpc Kept(M) returns (M); }} service {service}");
        let project = Project::new(&[("test.proto", &own), ("other.proto", &other)]);
        assert_eq!(methods(&project, configure()), ["kept own", name]);

        let set = project.path().join("set");
        project.compile(configure().file_descriptor_set_path(&set)).unwrap();
        configure().out_dir(project.out_dir()).compile_fds(&std::fs::read(set).unwrap()).unwrap();
        assert!(project.compile_files(configure(), &["test.proto", "other.proto"]).is_err(), "{service}");
    }
}

#[test]
fn an_imported_gorums_service_is_still_checked() {
    let own = format!("{HEADER}import \"other.proto\";");
    let other = format!(
        "{HEADER}message M {{}} service S {{ rpc Latency(M) returns (M) {{ option (gorums.rpc) = true; }} }}"
    );
    let mistakes = Project::new(&[("test.proto", &own), ("other.proto", &other)]).mistakes();
    assert!(mistakes[0].contains("`latency` would clash"), "{mistakes:?}");
}

#[test]
fn options_of_newer_go_change_nothing() {
    let [plain, newer] =
        [("", "rpc"), ("option (gorums.scatter) = true;", "remotecall")].map(|(scatter, rpc)| {
            let project = Project::with_methods(&format!(
                "rpc A(M) returns (M) {{ option (gorums.quorumcall) = true; {scatter} }}
             rpc B(M) returns (M) {{ option (gorums.multicast) = true; {scatter} }}
             rpc C(M) returns (M) {{ option (gorums.{rpc}) = true; }}"
            ));
            project.compile(configure()).unwrap();
            project.output("test.rs")
        });
    assert_eq!(plain, newer);
}

#[test]
fn the_option_async_of_older_go_changes_nothing() {
    let [plain, older] = ["", "option (gorums.async) = true;"].map(|option| {
        let project = Project::with_methods(&format!(
            "rpc A(M) returns (M) {{ option (gorums.quorumcall) = true; {option} }}"
        ));
        project.compile(configure()).unwrap();
        project.output("test.rs")
    });
    assert_eq!(plain, older);
}

#[test]
fn a_mixed_service_is_an_exception_to_leaving_all_to_grpc() {
    let (project, all) = (Project::with_items(LEASES), "grant revoke renew follow fetch put scan");
    assert_eq!(methods(&project, configure().grpc_service(".").mixed_service("Lease")), ["grant", all]);
    assert_eq!(methods(&project, configure().grpc_service("Lease").mixed_service(".")), ["put", all]);
}

#[test]
fn a_stream_with_the_option_rpc_belongs_to_gorums() {
    let project = Project::with_methods("rpc Tail(M) returns (stream M) { option (gorums.rpc) = true; }");
    assert_eq!(methods(&project, configure()), ["tail", ""]);
    let code = project.output("test.rs");
    assert!(code.contains("trait SNodeClient") && !code.contains("trait SClient"), "{code}");
}
