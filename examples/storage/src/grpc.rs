//! Exposes the store as a plain gRPC service, for clients in other languages.

use gorums::{Code, NodeErrorKind, Status};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response};

use crate::proto::key_value_server::KeyValue;
use crate::proto::{DeleteRequest, GetReply, GetRequest, KeyAndValue, PutRequest, ScanReply, ScanRequest};
use crate::store::{Error, Store};

#[tonic::async_trait]
impl KeyValue for Store {
    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetReply>, Status> {
        let value = self.get(request.into_inner().key).await?;
        Ok(Response::new(GetReply { value }))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<()>, Status> {
        let PutRequest { key, value } = request.into_inner();
        Ok(Response::new(self.put(key, value).await?))
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> Result<Response<()>, Status> {
        Ok(Response::new(self.delete(request.into_inner().key).await?))
    }

    async fn scan(&self, request: Request<ScanRequest>) -> Result<Response<ScanReply>, Status> {
        let ScanRequest { prefix, start } = request.into_inner();
        let page = self.scan(prefix, start).await?;
        let entries = page.entries.into_iter().map(|(key, value)| KeyAndValue { key, value }).collect();
        Ok(Response::new(ScanReply { entries, next: page.next }))
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        // A request that one node rejects as invalid is invalid on every node. Return that node's status code
        // instead of `Unavailable`, which clients usually retry.
        let mut codes = error.cause().nodes().iter().filter_map(|error| match error.kind() {
            NodeErrorKind::Status(status) => Some(status.code()),
            _ => None,
        });
        let rejected = codes.find(|code| matches!(code, Code::InvalidArgument | Code::OutOfRange));
        let otherwise = if error.is_ambiguous() { Code::Unknown } else { Code::Unavailable };

        let mut status = Self::new(rejected.unwrap_or(otherwise), error.to_string());
        if !error.is_ambiguous() {
            status.metadata_mut().insert("storage-unchanged", MetadataValue::from_static("true"));
        }
        status
    }
}
