//! Handlers as one writes them for tonic, and one without a `Result`. The trait is what a `.proto` file gives.

use gorums::{ServerContext, Status};
use tonic::{Request, Response};

#[gorums::service]
trait Greeter {
    #[quorumcall]
    async fn greet(&self, ctx: &ServerContext, name: String) -> Result<String, Status>;
}

struct WithAsyncTrait;
#[tonic::async_trait]
impl Greeter for WithAsyncTrait {
    async fn greet(&self, _: &ServerContext, name: String) -> Result<String, Status> {
        Ok(name)
    }
}

struct WithoutContext;
impl Greeter for WithoutContext {
    async fn greet(&self, name: Request<String>) -> Result<Response<String>, Status> {
        Ok(Response::new(name.into_inner()))
    }
}

struct WithRequest;
impl Greeter for WithRequest {
    async fn greet(&self, _: &ServerContext, name: Request<String>) -> Result<String, Status> {
        Ok(name.into_inner())
    }
}

struct WithResponse;
impl Greeter for WithResponse {
    async fn greet(&self, _: &ServerContext, name: String) -> Result<Response<String>, Status> {
        Ok(Response::new(name))
    }
}

struct WithoutResult;
impl Greeter for WithoutResult {
    async fn greet(&self, _: &ServerContext, name: String) -> String {
        name
    }
}

fn main() {}
