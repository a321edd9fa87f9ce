//! Handles the plain gRPC calls that a host server forwards to a mounted server.

use std::pin::pin;
use std::sync::Arc;

use http::Response;
use http::request::Parts;
use tokio::time::Instant;
use tonic::body::Body;

use super::{PlainCall, PlainGrpc, refusal, remove_claim, shutting_down};
use crate::server::grpc::cutoff::{deadline, deadline_passed, permit_revoked, until};
use crate::server::peers::origin::Origin;
use crate::server::refusal::admit;
use crate::server::serving::Serving;

impl PlainGrpc {
    /// Admits a call and [answers](Self::answer) it. `server` is `None` if the server has stopped.
    pub(in crate::server) async fn answer_mounted(
        &self,
        server: Option<Arc<Serving>>,
        head: &mut Parts,
        body: Body,
        origin: &mut Origin,
    ) -> Response<Body> {
        let arrived = Instant::now();
        let deadline = deadline(&head.headers, arrived).ok().flatten();

        let answering = pin!(async {
            let server =
                server.filter(|server| !server.pool.closing().is_cancelled()).ok_or_else(shutting_down)?;
            remove_claim(&mut head.headers);
            let client = admit(&server, &head.headers, origin, Some(head.uri.path())).await?;

            head.extensions = std::mem::take(&mut origin.extensions);
            let origin = &*origin;
            let permit = client.permit.clone();

            // Pinned here, so that `select!` does not hold a second copy of this large future.
            let answering = pin!(self.answer(&server, PlainCall { head, body, origin, client, arrived }));
            tokio::select! {
                biased;
                reason = permit.revoked() => Err(permit_revoked(&reason)),
                answered = answering => answered,
            }
        });

        let result = until(deadline, answering).await.unwrap_or_else(|| Err(deadline_passed()));
        result.unwrap_or_else(refusal)
    }
}
