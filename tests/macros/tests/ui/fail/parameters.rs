#[gorums::service]
trait Storage {
    async fn late_context(&self, req: M, ctx: &ServerContext) -> Result<M, Status>;

    async fn no_upload(&self, name: String, chunks: Requests<M>) -> Result<M, Status>;

    #[rpc(upload)]
    async fn named_upload(&self, name: String, chunks: Requests<M>) -> Result<M, Status>;

    #[rpc(upload)]
    async fn empty_upload(&self) -> Result<M, Status>;

    async fn owned_context(&self, ctx: ServerContext, req: M) -> Result<M, Status>;

    async fn mutable_context(&self, ctx: &mut ServerContext, req: M) -> Result<M, Status>;

    async fn borrowed(&self, ctx: &ServerContext, req: &M) -> Result<M, Status>;

    async fn any(&self, ctx: &ServerContext, req: impl Clone) -> Result<M, Status>;

    async fn itself(&self, ctx: &ServerContext, req: Vec<Self>) -> Result<M, Status>;

    async fn too_many(&self, a: M, b: M, c: M, d: M, e: M, f: M, g: M, h: M, i: M, j: M, k: M, l: M, m: M)
    -> Result<M, Status>;

    async fn pattern(&self, ctx: &ServerContext, M { a }: M) -> Result<M, Status>;

    async fn attribute(&self, ctx: &ServerContext, #[cfg(unix)] req: M) -> Result<M, Status>;
}

fn main() {}
