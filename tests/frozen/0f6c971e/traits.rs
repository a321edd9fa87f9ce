//! Traits with several arguments, type parameters, default bodies and errors of their own.

use std::fmt;

use gorums::codec::{Cbor, Zstd};
use gorums::testing::Cluster;
use gorums::{Code, Server, ServiceError, Status};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Outcome;

trait Entry: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {}
impl Entry for String {}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Refusal(u64);

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "promised {}", self.0)
    }
}

impl ServiceError for Refusal {
    type Codec = Cbor;
    const NAME: &str = "paxos.Refusal";

    fn code(&self) -> Code {
        Code::FailedPrecondition
    }

    fn is_ambiguous(&self) -> bool {
        false
    }
}

#[gorums::service(codec = "cbor")]
trait Acceptor<E: Entry> {
    #[quorumcall]
    async fn accept(&self, ballot: u64, entry: E) -> Result<E, Refusal>;

    #[quorumcall(codec = Zstd<gorums::Prost>)]
    async fn add(&self, first: u64, second: Option<u64>) -> Result<u64, Status> {
        Ok(first + second.unwrap_or(0))
    }

    #[rpc]
    async fn ping(&self) -> Result<(), Status> {
        Ok(())
    }
}

impl Acceptor<String> for () {
    async fn accept(&self, ballot: u64, entry: String) -> Result<String, Refusal> {
        if ballot < 7 { Err(Refusal(7)) } else { Ok(entry) }
    }
}

#[tokio::test(start_paused = true)]
async fn natural_signatures() -> Outcome {
    let mut cluster = Cluster::in_memory(1, |_| Server::builder().add_service(AcceptorServer::new(()))).await;
    let nodes = cluster.configuration();
    assert_eq!(nodes.accept(7, "new".to_owned()).all().await?, "new");
    assert_eq!(nodes.add(1, Some(2)).all().await?, 3);
    nodes.nodes()[0].ping().await?;
    let error = nodes.accept(6, "old".to_owned()).all().await.unwrap_err();
    assert!(!error.is_ambiguous());
    assert_eq!(error.service_errors::<Refusal>().map(|(_, refusal)| refusal.0).max(), Some(7));
    assert_eq!(error.nodes()[0].service_error(), Some(Refusal(7)));
    assert_eq!(Refusal(7).to_status().code(), Code::FailedPrecondition);
    Ok(())
}
