//! Each mistake is one error. The code that implements and calls the services gets none.

mod api {
    use gorums::{ServerContext, Status, Updates};

    #[gorums::service(mock(all()))]
    pub trait Store {
        async fn get(&self, _: &ServerContext, key: String) -> Result<u64, Status>;

        async fn not_implemented_yet(&self, key: String);

        #[quorumcall]
        async fn put(&self, _: &ServerContext, key: &str, value: u64) -> Result<(), Status>;

        #[rpc(stream)]
        async fn watch(&self, key: String, updates: Updates<u64>) -> Res;

        #[multicst]
        async fn forget(&self, key: String);

        #[rpc(stream)]
        async fn count(&self, updates: Updates<u64>) -> Result<(), Status>;
    }

    #[gorums::service(codec = "cbr")]
    pub trait Slot<V: Clone + Send + Sync + 'static> {
        async fn read(&self) -> Result<Option<V>, Status>;
    }

    #[gorums::service]
    pub trait Copied {
        async fn ping(&self) -> Result<(), Status>;
        async fn ping(&self) -> Result<(), Status>;

        #[quorumcall]
        async fn close(&self) -> Result<(), Status>;
        async fn clone(&self) -> Result<(), Status>;
    }
}

mod node {
    use gorums::{ServerContext, Status, Updates};

    use crate::api::{Copied, Slot, Store, StoreServer};

    struct Replica;

    impl Store for Replica {
        async fn get(&self, _: &ServerContext, key: String) -> Result<u64, Status> {
            Ok(key.len() as u64)
        }

        async fn put(&self, _: &ServerContext, _: String, _: u64) -> Result<(), Status> {
            Ok(())
        }

        async fn watch(&self, _: String, _: Updates<u64>) -> Result<(), Status> {
            Ok(())
        }

        async fn forget(&self, _: String) {}

        async fn count(&self, _: Updates<u64>) -> Result<(), Status> {
            Ok(())
        }
    }

    impl Slot<u64> for Replica {
        async fn read(&self) -> Result<Option<u64>, Status> {
            Ok(None)
        }
    }

    impl Copied for Replica {
        async fn ping(&self) -> Result<(), Status> {
            Ok(())
        }
    }

    pub fn server() -> gorums::ServerBuilder {
        gorums::Server::builder().add_service(StoreServer::new(Replica))
    }
}

mod caller {
    use crate::api::{CopiedNodeClient, SlotNodeClient, StoreClient, StoreMock, StoreNodeClient};

    pub async fn call(all: gorums::Configuration, one: gorums::Node) -> Result<u64, gorums::Status> {
        StoreMock::default().put.replies(());
        all.put("key".to_owned(), 1).majority().await?;
        one.watch("key".to_owned()).send().next().await;
        one.read::<u64>().await?;
        one.clone().ping().await?;
        Ok(one.get("key".to_owned()).await?)
    }
}

fn main() {}
