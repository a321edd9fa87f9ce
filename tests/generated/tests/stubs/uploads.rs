//! Uploads (client-streaming calls) and their mocks, defined in a `.proto` file and in a trait.

use futures_util::stream::iter;
use generated::own::uploads::{Chunk, FilesClient, FilesMock, FilesNodeClient};
use gorums::{Configuration, Requests, ServerContext, Status};

#[gorums::service(codec = "postcard", mock)]
trait Sums {
    #[rpc(upload)]
    async fn total(&self, ctx: &ServerContext, numbers: Requests<u64>) -> Result<u64, Status>;

    #[quorumcall(upload)]
    async fn pairs(&self, ctx: &ServerContext, pairs: Requests<(u8, bool)>) -> Result<usize, Status>;

    #[quorumcall]
    async fn count(&self, ctx: &ServerContext, request: ()) -> Result<usize, Status>;
}

#[tokio::test(start_paused = true)]
async fn uploads_work_for_proto_service() {
    let chunk = |text: &str| Chunk { data: text.into() };
    let mocks = FilesMock::nodes(3);
    for mock in &mocks {
        mock.put.replies(chunk("stored"));
        mock.put_all
            .answers(|chunks| Ok(Chunk { data: chunks.into_iter().flat_map(|chunk| chunk.data).collect() }));
    }
    let nodes = mocks.configuration();
    let chunks = || iter(["a", "b"].map(chunk));

    assert_eq!(nodes.put_all(chunks()).all().await.unwrap(), chunk("ab"));
    assert_eq!(nodes.majority().put_all(chunks()).await.unwrap(), chunk("ab"));

    let node = &nodes.nodes()[0];
    assert_eq!(node.put_all(chunks()).await.unwrap(), chunk("ab"));
    node.put(iter([Ok(chunk("a")), Err("broken")])).await.unwrap_err();
    assert_eq!(node.put(chunks()).await.unwrap(), chunk("stored"));
    assert_eq!(mocks[0].put.requests(), [["a", "b"].map(chunk)]);
}

#[tokio::test(start_paused = true)]
async fn uploads_work_for_trait_service() {
    let mock = SumsMock::default();
    mock.total.answers(|numbers| Ok(numbers.iter().sum()));
    mock.pairs.answers(|pairs| Ok(pairs.len()));
    let nodes = Configuration::builder().local_node(1, SumsServer::new(mock)).connect_lazy().unwrap();

    assert_eq!(nodes.nodes()[0].total(iter(1..=100)).await.unwrap(), 5050);
    assert_eq!(nodes.pairs(iter([(1, true), (2, false)])).majority().await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn with_stragglers_uses_the_configuration_quorum() {
    let mocks = SumsMock::nodes(3);
    for mock in &mocks {
        mock.count.replies(1);
        mock.pairs.replies(1);
    }
    let nodes = mocks.configuration();

    for (quorum, late) in [(nodes.first(), 2), (nodes.majority(), 1), (nodes.all(), 0)] {
        let call = quorum.count(()).with_stragglers().await.unwrap();
        let upload = quorum.pairs(iter([(1, true)])).with_stragglers().await.unwrap();
        for (reply, stragglers) in [call, upload] {
            let replies: Vec<_> = stragglers.into_map().await.into_values().map(Result::unwrap).collect();
            assert_eq!(reply, 1);
            assert_eq!(replies, vec![1; late]);
        }
    }
}
