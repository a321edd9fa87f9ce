//! An editions file behaves like its proto3 or proto2 equivalent: it has the same field presence and the same
//! encoding.

use std::collections::HashMap;
use std::fmt::Debug;

use generated::own::forms;
use generated::{classic, editions};
use gorums::testing::Cluster;
use gorums::{Server, ServerContext, Status};
use prost::Message;

/// Checks that `a` and `b` encode to the same bytes, and that both decode from those bytes.
fn assert_same_encoding<A, B>(a: &A, b: &B)
where
    A: Message + Default + PartialEq + Debug,
    B: Message + Default + PartialEq + Debug,
{
    let bytes = a.encode_to_vec();
    assert_eq!(bytes, b.encode_to_vec(), "{a:?}\n{b:?}");
    assert_eq!(&B::decode(bytes.as_slice()).unwrap(), b);
    assert_eq!(&A::decode(bytes.as_slice()).unwrap(), a);
}

/// Builds sample message number `$n` from the types in module `$form`, so that the editions and proto3
/// versions of the message share one definition.
macro_rules! both {
    ($form:ident, $all:ident, $n:expr) => {{
        use forms::$form::{Color, all, $all};
        let inner = |deep| all::Inner { deep };
        match $n {
            0 => $all::default(),
            // Fields that are present but set to their default values.
            1 => $all {
                maybe: Some(0),
                maybe_text: Some(String::new()),
                maybe_color: Some(0),
                inner: Some(inner(0)),
                choice: Some(all::Choice::Right(0)),
                ..$all::default()
            },
            _ => $all {
                plain: -1,
                maybe: Some(300),
                text: "t".to_owned(),
                maybe_text: Some("m".to_owned()),
                data: vec![0, 255],
                inner: Some(inner(-5)),
                packed: vec![1, 2, 300],
                expanded: vec![1, 2, 300],
                colors: vec![1, 0, 9],
                texts: vec![String::new(), "x".to_owned()],
                color: Color::Blue as i32,
                maybe_color: Some(Color::Blue as i32),
                map: HashMap::from([("k".to_owned(), inner(1))]),
                choice: Some(all::Choice::Left("l".to_owned())),
                inners: vec![inner(1), inner(2)],
                number: 0.5,
                floats: vec![1.0, 2.0],
            },
        }
    }};
}

#[test]
fn implicit_presence_edition_matches_proto3() {
    for n in 0..3 {
        assert_same_encoding(&both!(modern, All, n), &both!(classic, All, n));
    }

    assert_eq!(both!(modern, All, 0).encode_to_vec(), [0; 0]);
    // The five present fields: a zero varint, an empty string, an empty message, a zero enum and a oneof.
    let present_defaults = [0x10, 0, 0x22, 0, 0x32, 0, 0x60, 0, 0x78, 0];
    assert_eq!(both!(modern, All, 1).encode_to_vec(), present_defaults);

    let whole = both!(modern, All, 2).encode_to_vec();
    let has = |part: &[u8]| whole.windows(part.len()).any(|window| window == part);
    assert!(has(&[0x3a, 4, 1, 2, 0xac, 2]), "packed");
    assert!(has(&[0x40, 1, 0x40, 2, 0x40, 0xac, 2]), "expanded");
}

#[test]
fn explicit_presence_edition_matches_proto2() {
    let explicit = forms::explicit::All::default();
    let proto2 = forms::proto2::All::default();
    assert_same_encoding(&explicit, &proto2);
    assert_eq!(explicit.encode_to_vec(), [0x12, 0], "a required field is always encoded");

    let explicit = forms::explicit::All {
        maybe: Some(0),
        must: "m".to_owned(),
        inner: Some(forms::explicit::all::Inner { deep: Some(0) }),
        packed: vec![1, 2],
        expanded: vec![1, 2],
    };
    let proto2 = forms::proto2::All {
        maybe: Some(0),
        must: "m".to_owned(),
        inner: Some(forms::proto2::all::Inner { deep: Some(0) }),
        packed: vec![1, 2],
        expanded: vec![1, 2],
    };

    assert_same_encoding(&explicit, &proto2);
    assert_eq!(explicit.encode_to_vec()[..2], [8, 0]);
}

#[test]
fn editions_messages_encode_like_proto3() {
    let time = Some(prost_types::Timestamp { seconds: 7, nanos: 9 });
    macro_rules! pairs {
        ($($package:ident::$message:ident { $($field:ident: $value:expr),* $(,)? });* $(;)?) => {$(
            assert_same_encoding(&editions::$package::$message::default(), &classic::$package::$message::default());
            assert_same_encoding(
                &editions::$package::$message { $($field: $value),* },
                &classic::$package::$message { $($field: $value),* },
            );
        )*};
    }

    pairs! {
        library::FindRequest { title: "t".to_owned() };
        library::Book { title: "t".to_owned(), isbn: 9, printed: time };
        library::LendRequest { title: "t".to_owned(), until: time, r#move: true };
        probes::Sample { taken_at: -1, data: vec![0] };
        probes::Disk { reads: 1, writes: 2 };
        counter::CountReply { by: "n".to_owned(), next: 3 };
    }

    let report = |reads| editions::probes::Report {
        load: 0.5,
        disks: vec![editions::probes::Disk { reads, writes: 0 }],
        ..editions::probes::Report::default()
    };
    let as_proto3 = |reads| classic::probes::Report {
        load: 0.5,
        disks: vec![classic::probes::Disk { reads, writes: 0 }],
        ..classic::probes::Report::default()
    };
    assert_same_encoding(&report(0), &as_proto3(0));
    assert_same_encoding(&report(1), &as_proto3(1));
}

struct Classic;

impl forms::classic::Forms for Classic {
    async fn echo(&self, _: &ServerContext, all: forms::classic::All) -> Result<forms::classic::All, Status> {
        Ok(all)
    }
}

struct Proto3;

impl classic::counter::Counter for Proto3 {
    async fn count(
        &self,
        _: &ServerContext,
        request: classic::counter::CountRequest,
    ) -> Result<classic::counter::CountReply, Status> {
        Ok(classic::counter::CountReply { by: "proto3".to_owned(), next: request.from + 1 })
    }
}

/// The client is generated from an editions file and the server from its proto3 equivalent, but both use the
/// same method name on the wire.
#[tokio::test(start_paused = true)]
async fn edition_client_calls_proto3_server() {
    use editions::counter::CounterClient;

    static ECHO: gorums::Method<forms::modern::All, forms::modern::All> =
        gorums::Method::prost("forms.classic.Forms.Echo", gorums::CallType::QuorumCall);

    let server = |_| Server::builder().add_service(classic::counter::CounterServer::new(Proto3));
    let mut cluster = Cluster::in_memory(3, server).await;
    let configuration = cluster.configuration();
    let reply = configuration.count(editions::counter::CountRequest { from: 4 }).all().await.unwrap();
    assert_eq!(reply, editions::counter::CountReply { by: "proto3".to_owned(), next: 5 });

    drop(configuration);
    cluster.finish().await;

    // These two versions of the service are in different packages, so the method is declared by hand.
    let server = |_| Server::builder().add_service(forms::classic::FormsServer::new(Classic));
    let mut cluster = Cluster::in_memory(3, server).await;
    let configuration = cluster.configuration();
    for n in 0..3 {
        let call = <gorums::Configuration as gorums::QuorumTarget>::quorum_call(
            &configuration,
            &ECHO,
            both!(modern, All, n),
        );
        assert_eq!(call.all().await.unwrap(), both!(modern, All, n));
    }

    drop(configuration);
    cluster.finish().await;
}

#[test]
fn each_field_has_its_own_presence() {
    use forms::mixed::{All, all::Kind};
    let empty = All { plain: 0, text: None, must: 0, next: None, ..All::default() };
    assert_eq!(empty.text(), "}; \"x");
    assert_eq!(empty.kind(), Kind::B);
    assert_eq!(empty.encode_to_vec(), [3 << 3, 0]);

    let set = All { plain: 1, text: Some(String::new()), ..empty };
    assert_eq!(set.encode_to_vec(), [1 << 3, 1, 2 << 3 | 2, 0, 3 << 3, 0]);
}

/// A service whose streaming method is served only by tonic, and whose unary method is served by both tonic
/// and gorums.
mod adopted {
    use generated::own::adopted::{LeaseClient, LeaseMock, Term, lease_client, lease_server};
    use gorums::{Configuration, Server, Status};
    use tonic::{Request, Response, Streaming, transport::Endpoint};

    struct Echo;

    #[tonic::async_trait]
    impl lease_server::Lease for Echo {
        type RenewStream = Streaming<Term>;

        async fn grant(&self, term: Request<Term>) -> Result<Response<Term>, Status> {
            Ok(Response::new(term.into_inner()))
        }

        async fn renew(&self, terms: Request<Streaming<Term>>) -> Result<Response<Streaming<Term>>, Status> {
            Ok(Response::new(terms.into_inner()))
        }
    }

    #[tokio::test]
    async fn one_server_serves_both_gorums_and_tonic() {
        let asked = Term { seconds: 9 };
        let granted = Term { seconds: 5 };
        let mock = LeaseMock::default();
        mock.grant.replies(granted);

        let server =
            Server::builder().add_service(mock).add_grpc_service(lease_server::LeaseServer::new(Echo));
        let server = server.bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().to_string();
        tokio::spawn(server.serve());

        let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
        let mut client = lease_client::LeaseClient::new(channel);
        assert_eq!(client.grant(asked).await.unwrap().into_inner(), asked);
        let mut renewed = client.renew(futures_util::stream::iter([asked])).await.unwrap().into_inner();
        assert_eq!(renewed.message().await.unwrap(), Some(asked));

        let nodes = Configuration::builder().nodes([address]).connect_lazy().unwrap();
        assert_eq!(nodes.grant(asked).no_timeout().all().await.unwrap(), granted);
    }
}
