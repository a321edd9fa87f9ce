//! A slow node receives the same requests whether callers wait for a quorum or read the replies themselves,
//! as long as they detach the reply stream instead of dropping it.

use std::sync::atomic::Ordering::Relaxed;

use gorums_core::NodeTarget;
use tokio::time::sleep;

use crate::world::{SECOND, SERIAL, Work, World, call};

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn slow_node_receives_every_write_unless_replies_are_dropped() {
    for way in ["drop", "detach", "each"] {
        let world = World::new(3);
        world.nodes[2].slowdown.store(10, Relaxed);
        let nodes = world.client().await;

        for _ in 0..100 {
            if way == "each" {
                let write = |node| NodeTarget::rpc(&node, &SERIAL, Work { millis: 1, ..Work::default() });
                nodes.each(write).majority().await.unwrap();
                continue;
            }

            let mut replies = call(&nodes, &SERIAL, 1, 0).send();
            for _ in 0..2 {
                replies.next().await.unwrap().result.unwrap();
            }
            if way == "detach" {
                replies.detach().await;
            }
        }
        sleep(5 * SECOND).await;

        assert_eq!(world.handled() == [100; 3], way != "drop", "{way}: {:?}", world.handled());
        assert_eq!(nodes.nodes()[2].stats().missed, 0);
        assert_eq!(nodes.pending(), 0);
    }
}
