//! The `MemberList` service, which reports the members and voters.

use gorums::{ServerContext, Status};
use openraft::LogIdOptionExt;
use openraft::async_runtime::watch::WatchReceiver;

use crate::node::Node;
use crate::proto::{MemberList, MemberListReply, MemberListRequest};

#[derive(Debug)]
pub(crate) struct MemberListService(pub(crate) Node);

impl MemberList for MemberListService {
    async fn get_member_list(
        &self,
        _: &ServerContext,
        _: MemberListRequest,
    ) -> Result<MemberListReply, Status> {
        let metrics = self.0.inner.raft.metrics().borrow_watched().clone();
        Ok(MemberListReply {
            membership: Some(metrics.membership_config.membership().into()),
            committed: metrics.local_committed.index().unwrap_or(0),
            last_index: metrics.last_log_index.unwrap_or(0),
        })
    }
}
