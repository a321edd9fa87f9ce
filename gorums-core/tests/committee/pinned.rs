//! Every kind of call with a correct, wrong, missing or removed key, on both standalone and mounted servers.

use futures_util::StreamExt;
use gorums::{ClientTls, Committee, Connector, PinnedKeys, Server, ServerTls};

use crate::service::{CallsNodeClient, Journal, assert_rejected, assert_served};
use crate::world::{World, address, claiming, committee, id, ids, key, members_only, public, settle};
use crate::{SECOND, assert_contains};

fn pins(ids: &[u32]) -> PinnedKeys {
    PinnedKeys::new(ids.iter().map(|&id| (id, public(id)))).unwrap()
}

#[tokio::test(start_paused = true)]
async fn member_with_correct_key_can_call_over_either_connection() {
    for world in World::standalone_and_mounted() {
        let [first, second] = [1, 2].map(|id| world.start(id, &committee(&[1, 2])));
        settle().await;
        for nodes in [first.to(2), first.back_to(2)] {
            assert_served(&nodes, &second.journal).await;
            assert_eq!(nodes.nodes()[0].who(0).order_key(1).await.unwrap(), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn strangers_and_other_members_cannot_impersonate_a_node() {
    for seed in [9, 3] {
        for world in World::standalone_and_mounted() {
            let first = world.start(1, &committee(&[1, 2, 3]));
            let forged = Committee::new([(1, address(1), public(1)), (2, address(2), public(seed))]).unwrap();
            let impostor = world.start(seed, &forged);

            let reason =
                format!("expected the key {} for node 2, but got the key {}", public(2), public(seed));
            assert_rejected(&impostor.to(1), &first.journal, &reason).await;
            assert_rejected(&first.to(2), &impostor.journal, &reason).await;
            assert_eq!([first, impostor].map(|member| ids(&member.system.peers())), [[1], [2]]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn client_without_key_is_served_only_as_an_allowed_anonymous_client() {
    for is_allowed in [false, true] {
        for world in World::standalone_and_mounted() {
            let server =
                if is_allowed { Server::builder().allow_anonymous_clients() } else { Server::builder() };
            let first = world.start_with(key(1), &committee(&[1, 2]), server.trust_claimed_ids());

            let impostor = claiming(2, world.dialler().tls(ClientTls::pinned_anonymous(&pins(&[1]))));
            let reason = format!("expected the key {} for node 2, but got no key", public(2));
            assert_rejected(&impostor, &first.journal, &reason).await;

            let client = world.dialler().committee(&committee(&[1])).connect_lazy().unwrap();
            if is_allowed {
                assert_served(&client, &first.journal).await;
            } else {
                assert_rejected(&client, &first.journal, "expected one of the pinned keys, but got no key")
                    .await;
            }
            assert_eq!(ids(&first.system.peers()), [1]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn removed_or_replaced_key_is_disconnected_within_one_second() {
    let rotated = Committee::new([(1, address(1), public(1)), (2, address(2), public(9))]).unwrap();
    for next in [committee(&[1]), rotated] {
        for world in World::standalone_and_mounted() {
            let [mut first, second] = [1, 2].map(|id| world.start(id, &committee(&[1, 2])));
            assert_served(&second.to(1), &first.journal).await;
            assert_served(&first.to(2), &second.journal).await;

            let old = first.to(2);
            let back_to_second = first.back_to(2);
            let back_to_first = second.back_to(1);

            first.system.set_committee(&next).unwrap();
            drop(second.node(1).who(7).await.unwrap_err());
            settle().await;

            assert!(first.journal.take().is_empty());
            assert_eq!([&first, &second].map(|member| member.system.server().stats().streams), [0, 0]);

            let key_in_error = next.key(2).unwrap_or(&public(2)).to_string();
            assert_rejected(&second.to(1), &first.journal, &key_in_error).await;
            assert_rejected(&old, &second.journal, &key_in_error).await;
            assert_rejected(&back_to_second, &second.journal, &key_in_error).await;
            assert_rejected(&back_to_first, &first.journal, "closed").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pinned_keys_work_without_a_committee() {
    let world = World::default();
    let journal = Journal::default();
    let keys = pins(&[1, 2, 7]);
    let server = members_only(&journal).tls(ServerTls::pinned(&key(1), &keys)).allow_anonymous_clients();
    tokio::spawn(server.serve_with_incoming(world.network.listen("/no/host name")));

    let [member, known, stranger] = [2, 7, 9].map(|seed| {
        let dialler = world.dialler().tls(ClientTls::pinned(&key(seed), &pins(&[1])));
        dialler.node(1, "/no/host name").connect_lazy().unwrap()
    });

    assert_served(&member, &journal).await;

    keys.replace([(1, public(1)), (7, public(7))]).unwrap();
    settle().await;
    for client in [member, known, stranger] {
        assert_contains(client.nodes()[0].who(0).await.unwrap_err(), "restricted to members of the system");
    }
}

#[tokio::test(start_paused = true)]
async fn queued_requests_from_closed_stream_do_not_run_after_key_is_removed() {
    for (node, seed, expected) in [(2, 2, &[1, 2][..]), (2, 9, &[]), (3, 3, &[])] {
        let world = World::default();
        let journal = Journal::default();
        let keys = pins(&[2]);
        let server = members_only(&journal).tls(ServerTls::pinned(&key(1), &keys));
        let server = server.max_concurrent_handlers("committee.Calls.Linger", 1);
        tokio::spawn(server.serve_with_incoming(world.network.listen("behind:1")));

        // Connect through a proxy, so that the test can cut the connection.
        let mut incoming = Box::pin(world.network.listen(address(1)));
        let mut far = world.network.connect("behind:1".into()).await.unwrap();
        let proxy = tokio::spawn(async move {
            let mut near = incoming.next().await.unwrap().unwrap().into_io();
            tokio::io::copy_bidirectional(&mut near, &mut far).await
        });

        let client = claiming(2, world.dialler().tls(ClientTls::pinned(&key(2), &pins(&[1]))));
        for number in 0..3 {
            client.nodes()[0].linger(number).await.unwrap();
        }
        tokio::time::sleep(SECOND / 4).await;
        proxy.abort();
        tokio::time::sleep(SECOND / 2).await;
        assert_eq!(journal.take(), [0]);

        keys.replace([(node, public(seed))]).unwrap();
        tokio::time::sleep(60 * SECOND).await;
        assert_eq!(journal.take(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn client_becomes_member_when_its_key_is_pinned() {
    let world = World::default();
    let journal = Journal::default();
    let keys = pins(&[1]);
    let server = members_only(&journal).tls(ServerTls::pinned(&key(1), &keys)).allow_anonymous_clients();
    let bound = server.with_incoming(world.network.listen(address(1)));
    let server = bound.handle();
    tokio::spawn(bound.serve());

    let dialler = world.dialler().tls(ClientTls::pinned(&key(2), &pins(&[1])));
    let client = dialler.node(1, address(1)).connect_lazy().unwrap();
    assert_contains(client.nodes()[0].who(0).await.unwrap_err(), "restricted to members of the system");

    keys.replace([(2, public(2))]).unwrap();
    settle().await;
    assert_served(&client, &journal).await;

    server.ban(id(2), 600 * SECOND);
    settle().await;
    assert_rejected(&client, &journal, "banned").await;
}
