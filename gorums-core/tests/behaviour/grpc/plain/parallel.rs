//! Plain gRPC calls to `parallel` methods.

use gorums_core::{Requests, Updates};

use super::*;

#[gorums_macros::service(package = "plain", crate = "::gorums_core")]
trait Pool {
    /// Returns the number of handlers that are running in their own tasks when this handler starts.
    #[rpc(parallel)]
    async fn one(&self, _number: u32) -> Result<u32, Status>;

    #[rpc(stream, parallel)]
    async fn many(&self, number: u32, mut updates: Updates<u32>) -> Result<(), Status> {
        updates.send(number).await?;
        updates.send(number + 1).await
    }

    #[rpc(upload, parallel)]
    async fn sum(&self, numbers: Requests<u32>) -> Result<u32, Status> {
        Ok(numbers.into_stream().try_collect::<Vec<_>>().await?.iter().sum())
    }
}

#[derive(Clone, Default)]
struct Observer(Arc<Mutex<Option<ServerHandle>>>);

impl Pool for Observer {
    async fn one(&self, _: u32) -> Result<u32, Status> {
        Ok(self.0.lock().unwrap().as_ref().unwrap().stats().handlers as u32)
    }
}

#[tokio::test(start_paused = true)]
async fn parallel_handlers_start_in_their_own_tasks_in_both_modes() {
    let modes: [fn(ServerBuilder) -> ServerBuilder; 2] =
        [|server| server, ServerBuilder::plain_grpc_like_tonic];

    for mode in modes {
        let observer = Observer::default();
        let world =
            World::start(false, &|server| mode(server.add_service(PoolServer::new(observer.clone()))));
        *observer.0.lock().unwrap() = Some(world.server.clone());

        for (method, requests, replies) in
            [("One", vec![0_u32], vec![1]), ("Many", vec![7], vec![7, 8]), ("Sum", vec![1, 2, 3], vec![6])]
        {
            let path = format!("/plain.Pool/{method}");
            let result = tonic_client::call(&world.channel, &path, Request::new(requests)).await;
            assert_eq!(result.unwrap(), replies, "{method}");
        }
        world.assert_idle().await;
    }
}
