//! Garbage collection, which removes the entries of deleted keys once all nodes have stored the deletion.
//!
//! A deleted key leaves behind a *tombstone*: an entry without a value. Otherwise, a node that still has the
//! old value would resurrect the key. Once all nodes have the tombstone, none has the old value. However, a
//! write of the old value may still be in flight, for example from a client that read it and is writing it
//! back over a slow connection. Without the tombstone, this write would resurrect the key.
//!
//! To prevent this, each node has a *generation*. Clients receive it with each read, and send it with the
//! write that follows. A node rejects a write if its own generation is higher by two or more. The nodes
//! remove tombstones in five steps, and start over if any step fails:
//!
//! 1. All nodes confirm that they have the tombstone. From then on, clients read it before they write. Any
//!    client that read the old value has a generation of at most G, the highest generation of any node at
//!    this point.
//! 2. All nodes raise their generation to G + 1. A pause then lets in-flight writes finish.
//! 3. All nodes raise their generation to G + 2, and so reject all writes of the old value.
//! 4. All nodes confirm the tombstone again. A node that joined after step 1 may have the old value instead
//!    of the tombstone.
//! 5. All nodes remove the tombstone.
//!
//! Versions are ordered by generation first, so the key's next version is greater than the removed
//! tombstone's.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use gorums::quorum::{Successes, gather};
use gorums::{Quorum, Status};
use tokio::time::sleep;

use crate::page::{PAGE, after};
use crate::proto::{CollectReply, CollectRequest, Entry, RegistersClient};
use crate::replica::Replica;
use crate::tables::{self, DELETED};

/// The memory budget for one round, in bytes: about 300,000 short keys. The remaining keys wait for the next
/// round.
const ROOM: usize = 32 << 20;

/// Periodically removes tombstones. `pause` is the time that in-flight writes get to finish (step 2 in the
/// module docs). Only the first member in the view does this work. If two members do it concurrently, they
/// waste time but lose no data.
pub(crate) async fn collect(replica: Replica, pause: Duration) -> Result<(), Status> {
    let mut start = Bytes::new();
    loop {
        sleep(pause).await;

        let view = replica.members().view();
        let is_first = view.members().next().is_some_and(|(id, _)| id == replica.id());
        if is_first
            && !view.is_changing()
            && replica.is_member()
            && let Err(error) = forget(&replica, &mut start, pause).await
        {
            tracing::debug!("cannot garbage-collect deleted keys yet: {}", error.message());
        }
    }
}

/// Removes as many tombstones as fit in `ROOM`, beginning at `start`. Advances `start` to where the next
/// round should resume.
async fn forget(replica: &Replica, start: &mut Bytes, pause: Duration) -> Result<(), Status> {
    // Calls every node, and returns their generations and the entries that all of them have.
    let ask_all = async |generation: u64, deleted: Vec<Entry>, forget: bool| {
        let request = CollectRequest { generation, deleted, forget };
        let call = replica.members().call(|nodes| nodes.collect(request.clone()));
        let replies: Successes<CollectReply> = call.decide(|view| gather(view.quorums(Quorum::All))).await?;

        let generations: BTreeSet<_> = replies.iter().map(|(_, reply)| reply.generation).collect();
        let missing: BTreeSet<_> = replies.into_iter().flat_map(|(_, reply)| reply.missing).collect();
        let held = (0..).zip(request.deleted).filter(|(index, _)| !missing.contains(index));
        Ok::<_, Status>((generations, held.map(|(_, entry)| entry).collect::<Vec<_>>()))
    };

    // Step 1: find the tombstones that all nodes have.
    let mut deleted = Vec::new();
    let mut generations = BTreeSet::new();
    let mut bytes = 0;
    while bytes < ROOM {
        let page = replica.disk().read(|disk| tables::listed(disk, DELETED, start, PAGE))?.entries;
        *start = after(&page);
        if page.is_empty() {
            break;
        }

        bytes += page.iter().map(|entry| entry.key.len() + size_of::<Entry>()).sum::<usize>();
        let (found, held) = ask_all(0, page, false).await?;
        generations.extend(found);
        deleted.extend(held);
    }

    let highest = generations.last().copied().unwrap_or_default();
    if generations.len() > 1 {
        // The generations differ, so an earlier attempt must have failed. First bring all nodes to the same
        // generation, because raising a node's generation by two in one step would leave in-flight writes no
        // time to finish.
        return ask_all(highest, Vec::new(), false).await.map(drop);
    }
    if deleted.is_empty() {
        return Ok(());
    }

    // Steps 2 and 3: raise the generation twice, with a pause in between.
    ask_all(highest.saturating_add(1), Vec::new(), false).await?;
    sleep(pause).await;
    let last = highest.saturating_add(2);
    ask_all(last, Vec::new(), false).await?;

    // Steps 4 and 5: confirm the tombstones again, then remove them.
    for page in deleted.chunks(PAGE) {
        let (_, held) = ask_all(last, page.to_vec(), false).await?;
        ask_all(last, held, true).await?;
    }
    Ok(())
}
