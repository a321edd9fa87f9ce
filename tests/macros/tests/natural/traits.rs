//! Type parameters, supertraits, default bodies, type aliases, and calling handlers directly from a test.

use std::fmt::{self, Debug};
use std::sync::Mutex;
use std::time::Duration;

use gorums::testing::TestContext;
use gorums::{MetadataMap, ServerContext, ServiceError, Status};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::cluster;

trait Value: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {}

impl Value for String {}

#[derive(Debug, Serialize, Deserialize)]
struct Refusal(u64);

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "promised {}", self.0)
    }
}

impl ServiceError for Refusal {
    type Codec = gorums::Cbor;
    const NAME: &str = "Refusal";
}

#[gorums::service(codec = "cbor")]
trait Acceptor<V: Value> {
    #[quorumcall]
    async fn accept(&self, ballot: u64, value: V) -> Result<(), Refusal>;
    #[quorumcall(idempotent)]
    async fn accepted(&self, ctx: &ServerContext) -> Result<Option<V>, Status>;
}

struct Slot<V>(Mutex<(u64, Option<V>)>);

impl<V: Value> Acceptor<V> for Slot<V> {
    async fn accept(&self, ballot: u64, value: V) -> Result<(), Refusal> {
        let mut slot = self.0.lock().unwrap();
        if ballot < slot.0 {
            return Err(Refusal(slot.0));
        }
        *slot = (ballot, Some(value));
        Ok(())
    }

    async fn accepted(&self, _: &ServerContext) -> Result<Option<V>, Status> {
        Ok(self.0.lock().unwrap().1.clone())
    }
}

#[tokio::test(start_paused = true)]
async fn service_trait_can_be_generic() {
    let mut cluster = cluster(|| AcceptorServer::new(Slot::<String>(Mutex::default()))).await;
    let configuration = cluster.configuration();
    let value = "a".to_owned();

    configuration.all().accept(7, value).await.unwrap();
    let error = configuration.all().accept(6, "b".to_owned()).await.unwrap_err();
    assert_eq!(error.service_errors::<Refusal>().map(|(_, refusal)| refusal.0).max(), Some(7));
    assert_eq!(configuration.all().accepted::<String>().await.unwrap().unwrap(), "a");
}

/// A bundle of associated types. The bundle itself is neither `Clone` nor `Debug`.
trait Config: 'static {
    type Entry: prost::Message + Clone + Default;
}

struct Texts;

impl Config for Texts {
    type Entry = String;
}

trait Named {
    fn size(&self) -> &'static str;
}

mod tonic {
    pub(super) type Result<T, E = gorums::Status> = std::result::Result<T, E>;
}

#[gorums::service(mock)]
trait Store<T, C: Config = Texts>: Send + Sync + Named
where
    T: prost::Message + Clone + Default + 'static,
    Self: Debug,
{
    #[quorumcall]
    async fn put(&self, key: T, entry: C::Entry) -> tonic::Result<Vec<u8>>;

    #[quorumcall]
    async fn echo(&self, ctx: &ServerContext, mut key: T) -> tonic::Result<T> {
        ctx.release();
        self.put(key.clone(), C::Entry::default()).await?;
        Ok(std::mem::take(&mut key))
    }

    #[quorumcall]
    async fn size(&self) -> tonic::Result<String> {
        Ok(Named::size(self).to_owned())
    }
}

#[derive(Debug)]
struct Keys;

impl Named for Keys {
    fn size(&self) -> &'static str {
        "large"
    }
}

impl Store<u64> for Keys {
    async fn put(&self, key: u64, entry: String) -> Result<Vec<u8>, Status> {
        if key == 0 { Err(Status::not_found("no key")) } else { Ok(format!("{key} {entry}").into()) }
    }
}

#[tokio::test(start_paused = true)]
async fn call_specifies_only_type_parameters_it_needs() {
    let mut cluster = cluster(|| StoreServer::new(Keys)).await;
    let nodes = cluster.configuration();

    assert_eq!(nodes.all().put::<u64, Texts>(1, "a".into()).await.unwrap(), b"1 a");
    assert_eq!(nodes.all().echo(2_u64).await.unwrap(), 2);
    assert!(nodes.all().echo(0_u64).await.is_err());
    assert_eq!(nodes.all().size().await.unwrap(), "large");
    assert_eq!([StoreMethods::SIZE.name(), StoreMethods::<u64>::ECHO.name()], ["Store.Size", "Store.Echo"]);
}

#[tokio::test(start_paused = true)]
async fn mock_needs_no_supertraits_and_overrides_default_bodies() {
    let mocks = StoreMock::<u64, Texts>::nodes(1);
    mocks[0].put.answers(|(key, entry)| Ok(format!("{entry} {key}").into()));
    mocks[0].size.replies("small".into());
    let nodes = mocks.configuration();

    assert_eq!(nodes.all().put::<u64, Texts>(1, "a".into()).await.unwrap(), b"a 1");
    assert_eq!(nodes.all().size().await.unwrap(), "small");
}

#[tokio::test(start_paused = true)]
async fn handler_can_be_called_directly_with_test_context() {
    let context = TestContext::new();
    assert!(!context.is_released());
    assert_eq!(Keys.echo(&context, 3).await.unwrap(), 3);
    assert!(context.is_released());

    assert_eq!(context.peer_id(), None);
    assert_eq!(context.deadline(), None);
    assert_eq!(context.metadata().len(), 0);
    assert!(context.peers().is_empty());
    assert_eq!(context.detach(Duration::from_secs(1), async { 4 }).await, Some(4));

    assert!(timeout(Duration::from_secs(60), context.cancelled()).await.is_err());
    context.cancel();
    timeout(Duration::ZERO, context.cancelled()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn test_context_reports_configured_values() {
    let metadata = |value: &str| {
        let mut metadata = MetadataMap::new();
        metadata.insert("user", value.parse().unwrap());
        metadata
    };
    let start = Instant::now();
    let limit = Duration::from_secs(2);
    let context = TestContext::new().with_peer(2).with_timeout(limit);
    let context = context.with_metadata(metadata("ada")).with_connection_metadata(metadata("bob"));

    assert_eq!(context.peer_id().unwrap().get(), 2);
    assert_eq!(context.metadata().get("user").unwrap(), "ada");
    assert_eq!(context.connection_metadata().get("user").unwrap(), "bob");

    context.cancelled().await;
    assert_eq!(start.elapsed(), limit);
}
