//! One server hosts services from several files and packages, which use each other's messages and Google's
//! well-known types.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use generated::own::acme::ids::{Id, Kind};
use generated::own::acme::storage::v1::{self, Entry, entry::Part};
use generated::own::acme::storage::v1::{
    Audit, AuditClient, AuditServer, More, MoreClient, MoreServer, Storage, StorageClient, StorageNodeClient,
    StorageServer,
};
use generated::own::acme::{Admin, AdminClient, AdminMethods, AdminNodeClient, AdminServer};
use gorums::testing::Cluster;
use gorums::{NodeId, Server, ServerContext, Status, Updates};
use prost_types::value::Kind as ValueKind;
use prost_types::{Any, Duration, Struct, Timestamp, Value};

/// Returns an entry with every field set.
fn full_entry(number: u64) -> Entry {
    let part = |byte| Part { data: vec![byte] };
    let value = Value { kind: Some(ValueKind::NumberValue(0.5)) };
    Entry {
        id: Some(Id { number }),
        kind: Kind::Good as i32,
        parts: vec![part(1), part(2)],
        named: HashMap::from([("k".to_owned(), part(3))]),
        time: Some(Timestamp { seconds: -1, nanos: 1 }),
        any: Some(Any { type_url: "t".to_owned(), value: vec![7] }),
        structure: Some(Struct { fields: BTreeMap::from([("f".to_owned(), value)]) }),
        text: Some(String::new()),
        number: Some(0),
        age: Some(Duration { seconds: 3, nanos: 0 }),
    }
}

#[derive(Clone, Default)]
struct All {
    log: Arc<Mutex<Vec<String>>>,
}

impl All {
    fn record(&self, value: impl std::fmt::Debug) {
        self.log.lock().unwrap().push(format!("{value:?}"));
    }
}

impl Storage for All {
    async fn read(&self, _: &ServerContext, id: Id) -> Result<Entry, Status> {
        Ok(full_entry(id.number))
    }
    async fn touch(&self, _: &ServerContext, time: Timestamp) -> Result<(), Status> {
        self.record(time.seconds);
        Ok(())
    }
    async fn tell(&self, _: &ServerContext, part: Part) {
        self.record(part.data);
    }
    async fn tell_all(&self, _: &ServerContext, any: Any) {
        self.record(any.type_url);
    }
    async fn read_all(&self, _: &ServerContext, id: Id) -> Result<Entry, Status> {
        Ok(full_entry(id.number))
    }
    async fn parts(&self, _: &ServerContext, entry: Entry, mut updates: Updates<Part>) -> Result<(), Status> {
        for part in entry.parts {
            updates.send(part).await?;
        }
        Ok(())
    }
    async fn wrapped(&self, _: &ServerContext, number: u64) -> Result<String, Status> {
        Ok(number.to_string())
    }
    async fn structured(&self, _: &ServerContext, structure: Struct) -> Result<Value, Status> {
        structure.fields.into_values().next().ok_or_else(|| Status::not_found("it is empty"))
    }
}

impl Audit for All {
    async fn read(&self, _: &ServerContext, id: Id) -> Result<Id, Status> {
        Ok(Id { number: id.number + 1 })
    }
}

impl More for All {
    async fn again(&self, _: &ServerContext, entry: Entry) -> Result<Entry, Status> {
        Ok(entry)
    }
}

impl Admin for All {
    async fn find(&self, _: &ServerContext, id: Id) -> Result<Entry, Status> {
        Ok(full_entry(id.number * 10))
    }
    async fn storage(&self, _: &ServerContext, part: Part) -> Result<Id, Status> {
        Ok(Id { number: part.data.len() as u64 })
    }
}

#[tokio::test(start_paused = true)]
#[allow(deprecated, reason = "one method is deliberately deprecated")]
async fn one_server_hosts_four_services() {
    let all: Vec<_> = (0..3).map(|_| All::default()).collect();
    let nodes = all.clone();
    let server = move |id: NodeId| {
        let all = &nodes[id.get() as usize - 1];
        Server::builder()
            .add_service(StorageServer::new(all.clone()))
            .add_service(AuditServer::new(all.clone()))
            .add_service(MoreServer::new(all.clone()))
            .add_service(AdminServer::new(all.clone()))
    };
    let mut cluster = Cluster::in_memory(3, server).await;
    let configuration = cluster.configuration();

    let id = Id { number: 5 };
    assert_eq!(configuration.read_all(id).all().await.unwrap(), full_entry(5));
    assert_eq!(configuration.read_all(id).newest().await.unwrap(), full_entry(5));
    assert_eq!(configuration.again(full_entry(6)).all().await.unwrap(), full_entry(6));
    assert_eq!(configuration.find(id).all().await.unwrap(), full_entry(50));
    assert_eq!(AuditClient::read(&configuration, id).all().await.unwrap(), Id { number: 6 });
    assert_eq!(configuration.wrapped(0).all().await.unwrap(), "0");

    let structure = full_entry(1).structure.unwrap();
    let value = configuration.structured(structure).all().await.unwrap();
    assert_eq!(value.kind, Some(ValueKind::NumberValue(0.5)));
    let parts: Vec<_> =
        configuration.parts(full_entry(1)).send().map(|reply| reply.result.unwrap()).collect().await;
    assert_eq!(parts.len(), 6);

    let any = |url: &str| Any { type_url: url.to_owned(), value: Vec::new() };
    configuration.tell_all(any("every")).all().await.unwrap();
    for node in configuration.nodes() {
        assert_eq!(node.read(id).await.unwrap(), full_entry(5));
        assert_eq!(node.storage(Part { data: vec![0; 4] }).await.unwrap(), Id { number: 4 });
        node.tell(Part { data: vec![9] }).await.unwrap();

        // Methods meant for configurations can also be called on a single node.
        assert_eq!(node.read_all(id).await.unwrap(), full_entry(5));
        assert_eq!(node.parts(full_entry(1)).send().count().await, 2);
        node.tell_all(any("one")).await.unwrap();

        // Requests are handled in order, so this reply shows that the earlier one-way messages have arrived.
        node.touch(Timestamp { seconds: 3, nanos: 0 }).await.unwrap();
    }

    for all in &all {
        assert_eq!(*all.log.lock().unwrap(), ["\"every\"", "[9]", "\"one\"", "3"]);
    }

    drop(configuration);
    cluster.finish().await;
}

#[test]
fn wire_names_include_package() {
    assert_eq!(AdminMethods::FIND.name(), "acme.Admin.Find");
    assert_eq!(v1::MoreMethods::AGAIN.name(), "acme.storage.v1.More.Again");
    assert_eq!(v1::StorageMethods::READ.name(), "acme.storage.v1.Storage.Read");
}
