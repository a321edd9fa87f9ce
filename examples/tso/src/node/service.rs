//! The timestamp service.

use gorums::{ServerContext, Status};
use tokio::time::Instant;

use crate::allocator::{Grant, Phase};
use crate::error::Error;
use crate::node::TsoNode;
use crate::proto::{StatusRequest, Timestamps, TimestampsRequest, Tso, TsoStatus};
use crate::timestamp::MAX_BATCH;

/// Serves clients. Granting timestamps never waits, so the handler completes on its first poll.
#[derive(Debug)]
pub(crate) struct TsoService(pub(crate) TsoNode);

impl Tso for TsoService {
    async fn get_timestamps(
        &self,
        _: &ServerContext,
        request: TimestampsRequest,
    ) -> Result<Timestamps, Status> {
        if !(1..=MAX_BATCH).contains(&request.count) {
            let error = format!("the batch size must be between 1 and {MAX_BATCH}, got {}", request.count);
            return Err(Error::Invalid(error).into());
        }

        let begun = Instant::now();
        let granted = self.0.grant(request.count);
        self.0.meters.latency.observe(begun.elapsed().as_secs_f64());

        let Grant { first, count, epoch } = granted?;
        Ok(Timestamps { first: first.raw(), count, epoch })
    }

    async fn get_status(&self, _: &ServerContext, _: StatusRequest) -> Result<TsoStatus, Status> {
        let mut status = TsoStatus { node: self.0.raft().id(), ..TsoStatus::default() };
        match self.0.phase().borrow().clone() {
            Phase::Idle { leader } => {
                status.phase = "idle".into();
                status.leader = leader;
            }
            Phase::Serving { epoch } => {
                status.phase = "serving".into();
                status.epoch = epoch;
            }
            Phase::Poisoned { reason } => {
                status.phase = "poisoned".into();
                status.reason = reason;
            }
        }

        if let Some(error) = self.0.refusal() {
            status.phase = "behind".into();
            status.reason = error.to_string();
        }
        if let Some((next, end)) = self.0.bounds() {
            status.next = next.raw();
            status.end = end.raw();
        }

        Ok(status)
    }

    async fn ping(&self, _: &ServerContext, request: TimestampsRequest) -> Result<Timestamps, Status> {
        Ok(Timestamps { count: request.count, ..Timestamps::default() })
    }
}
