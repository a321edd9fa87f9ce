#[gorums::service]
trait Storage {
    #[unicast(stream)]
    async fn a(&self, ctx: &ServerContext, req: M);

    #[quorumcall(idempotent, idempotent, eager, name)]
    async fn b(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;

    #[quorumcall(name = "Not a name")]
    async fn c(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;

    #[quorumcall(name = )]
    async fn d(&self, ctx: &ServerContext, req: M) -> Result<M, Status>;
}

fn main() {}
