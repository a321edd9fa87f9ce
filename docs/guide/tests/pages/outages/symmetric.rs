// Tests for the recipe in `systems.md`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use crate::harness::{self, Cluster, ONE_TIMEOUT};

#[test]
#[allow(unused_imports, reason = "the page's own cluster is left out")]
fn handler_stores_note_on_a_majority() {
    recipe!("systems.md#making-calls-from-a-handler", until = "let mut systems");

    harness::run(async |place| {
        let members = Rc::new(RefCell::new(BTreeMap::new()));
        let started = members.clone();
        let cluster = Cluster::serving(3, place, move |node, index| {
            let member = Arc::new(Member { members: node.configuration().clone(), notes: Mutex::default() });
            started.borrow_mut().insert(index, member.clone());
            node.add_service(BoardServer::from_arc(member))
        })
        .await;

        let pin = async |number: u64| {
            let note = number.to_string();
            cluster.nodes.nodes()[0].pin(note.clone()).await?;
            let has_note = |member: &&Arc<Member>| member.notes.lock().unwrap().contains(&note);
            assert!(members.borrow().values().filter(has_note).count() >= 2);
            Ok(())
        };

        for outage in cluster.outages() {
            let report = cluster.run_during(outage, || &pin).await;
            if outage.hits(1) { report.assert_ended_within(ONE_TIMEOUT) } else { report.assert_unaffected() }
        }
    });
}

#[tokio::test]
async fn no_member_stores_a_note_twice() -> harness::Outcome {
    recipe!("systems.md#making-calls-from-a-handler", until = "let mut systems");

    let mut members = Vec::new();
    let mut systems = Vec::new();
    for bound in System::local_cluster(3).await? {
        let member = Arc::new(Member { members: bound.configuration().clone(), notes: Mutex::default() });
        members.push(member.clone());
        systems.push(bound.add_service(BoardServer::from_arc(member)).serve());
    }

    recipe!("systems.md#making-calls-from-a-handler", from = "systems[0]");

    let mut copies: Vec<_> = members.iter().map(|member| member.notes.lock().unwrap().len()).collect();
    copies.sort_unstable();
    assert_eq!(copies[1..], [1, 1], "a majority should have the note, without duplicates");
    Ok(())
}
