#[gorums::service]
#[serde(rename = "x")]
trait Storage {
    #[broadcast]
    async fn a(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;

    #[no_mangle]
    async fn b(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;

    #[quorumcall = "stream"]
    async fn c(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
}

fn main() {}
