//! A service whose messages are wrapped as for tonic.

use tonic::{Request, Response, Status};

#[gorums::service]
trait Greeter {
    #[quorumcall]
    async fn greet(&self, name: Request<String>) -> Result<Response<String>, Status>;
}

fn main() {}
