//! A file without gorums options, generated with `quorumcall(".")`. Quorum calls and tonic clients reach the
//! same servers.

use std::sync::{Arc, Mutex};

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use generated::converted::unedited::{
    Account, AccountClient, AccountNodeClient, AccountServer, Amount, account_client, account_server,
};
use gorums::call::scatter;
use gorums::{Code, Configuration, Requests, Server, ServerBuilder, ServerContext, Status, Updates};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Streaming};

/// The deposits at one node.
#[derive(Default)]
struct Ledger(Mutex<Vec<Amount>>);

impl Ledger {
    /// Records the deposits and returns the new balance.
    fn add(&self, amounts: impl IntoIterator<Item = Amount>) -> Amount {
        let mut deposits = self.0.lock().unwrap();
        deposits.extend(amounts);
        units(deposits.iter().map(|amount| amount.units).sum())
    }

    fn deposits(&self) -> Vec<Amount> {
        self.0.lock().unwrap().clone()
    }
}

impl Account for Ledger {
    async fn deposit(&self, _: &ServerContext, amount: Amount) -> Result<Amount, Status> {
        Ok(self.add([amount]))
    }

    async fn history(
        &self,
        _: &ServerContext,
        _: Amount,
        mut updates: Updates<Amount>,
    ) -> Result<(), Status> {
        for amount in self.deposits() {
            updates.send(amount).await?;
        }
        Ok(())
    }

    async fn deposit_all(&self, _: &ServerContext, amounts: Requests<Amount>) -> Result<Amount, Status> {
        Ok(self.add(amounts.into_stream().try_collect::<Vec<_>>().await?))
    }

    async fn close(&self, _: &ServerContext, _: Amount) -> Result<Amount, Status> {
        Ok(self.add([]))
    }
}

#[tonic::async_trait]
impl account_server::Account for Ledger {
    type HistoryStream = BoxStream<'static, Result<Amount, Status>>;
    type MirrorStream = Streaming<Amount>;

    async fn deposit(&self, amount: Request<Amount>) -> Result<Response<Amount>, Status> {
        Ok(Response::new(self.add([amount.into_inner()])))
    }

    async fn history(&self, _: Request<Amount>) -> Result<Response<Self::HistoryStream>, Status> {
        Ok(Response::new(stream::iter(self.deposits()).map(Ok).boxed()))
    }

    async fn deposit_all(&self, amounts: Request<Streaming<Amount>>) -> Result<Response<Amount>, Status> {
        Ok(Response::new(self.add(amounts.into_inner().try_collect::<Vec<_>>().await?)))
    }

    async fn mirror(
        &self,
        amounts: Request<Streaming<Amount>>,
    ) -> Result<Response<Streaming<Amount>>, Status> {
        Ok(Response::new(amounts.into_inner()))
    }

    async fn close(&self, _: Request<Amount>) -> Result<Response<Amount>, Status> {
        Ok(Response::new(self.add([])))
    }
}

fn units(units: u64) -> Amount {
    Amount { units }
}

/// Starts three nodes, and calls each converted method with both gorums and tonic. Returns a tonic client for
/// one node.
async fn call_both_ways(
    serve_grpc: impl Fn(ServerBuilder, Arc<Ledger>) -> ServerBuilder,
) -> account_client::AccountClient<Channel> {
    let mut addresses = Vec::new();
    for _ in 0..3 {
        let ledger = Arc::new(Ledger::default());
        let builder = Server::builder().add_service(AccountServer::from_arc(Arc::clone(&ledger)));
        let server = serve_grpc(builder, ledger).bind("127.0.0.1:0").await.unwrap();
        addresses.push(server.local_addr().to_string());
        tokio::spawn(server.serve());
    }

    let client = |address| {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        account_client::AccountClient::new(endpoint.connect_lazy())
    };
    let mut clients: Vec<_> = addresses.iter().map(client).collect();
    let nodes = Configuration::builder().nodes(addresses).connect_lazy().unwrap();

    assert_eq!(nodes.deposit(units(1)).no_timeout().all().await.unwrap(), units(1));
    assert_eq!(nodes.deposit_all(stream::iter([units(2)])).no_timeout().all().await.unwrap(), units(3));

    for client in &mut clients {
        assert_eq!(client.deposit(units(4)).await.unwrap().into_inner(), units(7));
        assert_eq!(client.deposit_all(stream::iter([units(8)])).await.unwrap().into_inner(), units(15));
        let history = client.history(units(0)).await.unwrap().into_inner();
        assert_eq!(history.try_collect::<Vec<_>>().await.unwrap(), [1, 2, 4, 8].map(units));
    }

    let updates = nodes.history(units(0)).no_timeout().send();
    let history: Vec<_> = updates.map(|reply| reply.result.unwrap().units).collect().await;
    assert_eq!(history.len(), 3 * 4);
    assert_eq!(history.iter().sum::<u64>(), 3 * 15);

    assert_eq!(nodes.deposit(units(16)).no_timeout().majority().await.unwrap(), units(31));
    assert_eq!(nodes.nodes()[0].close(units(0)).no_timeout().await.unwrap(), units(31));
    clients.remove(0)
}

#[tokio::test]
async fn tonic_serves_bidirectional_stream_on_same_port() {
    let serve_grpc = |server: ServerBuilder, ledger| {
        server.add_grpc_service(account_server::AccountServer::from_arc(ledger))
    };
    let mut client = call_both_ways(serve_grpc).await;
    let mut mirrored = client.mirror(stream::iter([units(5)])).await.unwrap().into_inner();
    assert_eq!(mirrored.message().await.unwrap(), Some(units(5)));
}

#[tokio::test]
async fn gorums_handlers_serve_all_grpc_calls_except_bidirectional_stream() {
    let mut client = call_both_ways(|server, _| server.plain_grpc_like_tonic()).await;
    assert_eq!(client.mirror(stream::iter([units(5)])).await.unwrap_err().code(), Code::Unimplemented);
}

#[tokio::test]
async fn converted_request_stream_can_be_scattered() {
    let ledgers = [(); 3].map(|()| Arc::new(Ledger::default()));
    let mut addresses = Vec::new();
    for ledger in &ledgers {
        let builder = Server::builder().add_service(AccountServer::from_arc(Arc::clone(ledger)));
        let server = builder.bind("127.0.0.1:0").await.unwrap();
        addresses.push(server.local_addr().to_string());
        tokio::spawn(server.serve());
    }
    let nodes = Configuration::builder().nodes(addresses).connect_lazy().unwrap();

    let stripes = stream::iter([[1, 2, 3], [9, 8, 7]]).map(|stripe| stripe.map(units).to_vec());
    assert_eq!(nodes.deposit_all(scatter(stripes)).no_timeout().all().await.unwrap(), units(10));
    let expected = [[1, 9], [2, 8], [3, 7]].map(|deposits| deposits.map(units));
    assert_eq!(ledgers.map(|ledger| ledger.deposits()), expected);
}
