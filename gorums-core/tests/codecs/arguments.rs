//! With CBOR, a method with several arguments can gain optional ones while old nodes are still running.

use gorums::testing::Cluster;
use gorums::{Cbor, Codec, Configuration, Server, Service, Status, Zstd};

/// Defines a version of the service, with one method per codec. Each method returns its arguments as text.
macro_rules! version {
    ($module:ident, $($name:ident: $type:ty),+) => {
        mod $module {
            use super::{Cbor, Status, Zstd};

            #[gorums_macros::service(package = "kv", codec = "cbor")]
            pub(super) trait Kv {
                #[quorumcall]
                async fn put(&self, $($name: $type),+) -> Result<String, Status>;
                #[quorumcall(codec = Zstd<Cbor>)]
                async fn pack(&self, $($name: $type),+) -> Result<String, Status>;
            }

            impl Kv for () {
                async fn put(&self, $($name: $type),+) -> Result<String, Status> {
                    Ok(format!("{:?}", ($($name,)+)))
                }

                async fn pack(&self, $($name: $type),+) -> Result<String, Status> {
                    Kv::put(self, $($name),+).await
                }
            }
        }
    };
}

version!(two, key: u64, value: (u8, u8));
version!(three, key: u64, value: (u8, u8), note: Option<String>);
version!(four, key: u64, value: (u8, u8), note: Option<String>, ids: Option<Vec<u128>>);
version!(required, key: u64, value: (u8, u8), lease: u64);
version!(longer_tuple, key: u64, value: (u8, u8, Option<u8>));
version!(lone_tuple, request: (u64, (u8, u8)));

async fn serve<S: Service + 'static>(service: fn(()) -> S) -> (Cluster, Configuration) {
    let mut cluster = Cluster::in_memory(1, move |_| Server::builder().add_service(service(()))).await;
    let nodes = cluster.configuration();
    (cluster, nodes)
}

/// Calls a node of one version from a client of another, and returns the arguments that the node received.
/// Asserts that both codecs give the same result.
macro_rules! received {
    ($caller:ident($($value:expr),+) by $node:ident) => {{
        let (_cluster, nodes) = serve($node::KvServer::new).await;
        let put = $caller::KvClient::put(&nodes, $($value),+).all().await;
        let pack = $caller::KvClient::pack(&nodes, $($value),+).all().await;
        assert_eq!(put.as_ref().ok(), pack.as_ref().ok());
        put.map_err(|error| error.to_string())
    }};
}

#[tokio::test(start_paused = true)]
async fn new_node_gets_none_for_missing_arguments() {
    assert_eq!(received!(two(1, (2, 3)) by three).unwrap(), "(1, (2, 3), None)");
    assert_eq!(received!(two(1, (2, 3)) by four).unwrap(), "(1, (2, 3), None, None)");
    let arguments = received!(three(1, (2, 3), Some("a".into())) by four).unwrap();
    assert_eq!(arguments, r#"(1, (2, 3), Some("a"), None)"#);
}

#[tokio::test(start_paused = true)]
async fn old_node_ignores_extra_arguments() {
    assert_eq!(received!(three(1, (2, 3), None) by two).unwrap(), "(1, (2, 3))");

    let long = || Some("ü".repeat(10_000));
    assert_eq!(received!(four(1, (2, 3), long(), Some(vec![u128::MAX])) by two).unwrap(), "(1, (2, 3))");
    let arguments = received!(four(1, (2, 3), long(), None) by three).unwrap();
    assert_eq!(arguments, format!("(1, (2, 3), {:?})", long()));
}

#[tokio::test(start_paused = true)]
async fn rejects_missing_required_arguments_and_tuple_length_mismatches() {
    let error = received!(two(1, (2, 3)) by required).unwrap_err();
    assert!(error.contains("2 arguments"), "{error}");
    assert!(error.contains("`Option`"), "{error}");

    // Only the argument list may change its length. Ordinary tuples must match exactly.
    received!(two(1, (2, 3)) by longer_tuple).unwrap_err();
    received!(longer_tuple(1, (2, 3, None)) by two).unwrap_err();
    received!(three(1, (2, 3), None) by lone_tuple).unwrap_err();
    assert_eq!(received!(lone_tuple((1, (2, 3))) by two).unwrap(), "(1, (2, 3))");

    let bytes = Cbor::encode(&(1, 2, 3)).unwrap();
    assert!(<Cbor as Codec<(u8, u8)>>::decode(&bytes).is_err());
}
