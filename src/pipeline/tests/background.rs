//! Stories of work that is too large for a core that serves clients: others are served while it is done elsewhere, and nobody
//! sees half of it.

use super::*;
use crate::limits::LARGE_STEP_NODES;
use crate::wire::extension::Extension;

/// `/d` with so many children.
fn grow(server: &mut Server, client: Client, children: u64, mode: CreateMode) {
    server.call(client, &create("/d"));
    let paths: Vec<String> = (0..children).map(|n| format!("/d/{n}")).collect();
    let raw = MultiOps::encode_ops(&paths.iter().map(|path| create_as(path, mode)).collect::<Vec<_>>());
    assert_eq!(server.err(client, &Request::Multi(MultiOps::from_encoded(&raw).unwrap())), Code::OK);
}

#[test]
fn reads_go_on_while_many_nodes_are_removed() {
    let removal = Request::Extension(Extension::RemoveRecursive { path: "/d".into(), nodes_max: 100_000 });
    for request in [removal, Request::CloseSession] {
        let mut server = Server::new();
        let (one, reader, writer) = (server.session(0), server.session(0), server.session(0));
        grow(&mut server, one, LARGE_STEP_NODES, CreateMode::Ephemeral);
        server.without_background(|server| {
            server.send(one, 1, &request);
            server.settle();
            server.send(writer, 1, &set("/d/7", -1));
            assert_eq!(server.err(reader, &get("/d/7", true)), Code::OK);
            assert!(server.frames(one).is_empty() && server.frames(writer).is_empty());
        });
        assert_eq!((server.frames(one)[0].0.err, server.frames(writer)[0].0.err), (Code::OK, Code::NO_NODE));
        assert_eq!(server.frames(reader).len(), 1, "a watch that was set meanwhile fires");
        assert_eq!(server.err(reader, &get("/d/7", false)), Code::NO_NODE);
    }
}

/// A server for which `/d` has a long list, and two clients of one shard.
fn with_long_list() -> (Server, Client, Client) {
    let mut server = Server::with(Setup { replica: ReplicaConfig { read_work_max: 5000, ..ReplicaConfig::default() }, ..Setup::default() });
    let (one, other) = (server.session(0), server.session(0));
    grow(&mut server, one, 100, CreateMode::Persistent);
    (server, one, other)
}

fn list(watch: bool) -> Request<'static> {
    Request::GetChildren { path: "/d".into(), watch }
}

fn xids(frames: &[Frame]) -> Vec<i32> {
    frames.iter().map(|(header, _)| header.xid).collect()
}

#[test]
fn a_long_list_is_of_the_moment_when_it_was_asked_for_and_comes_before_its_event() {
    let (mut server, one, other) = with_long_list();
    server.without_background(|server| {
        server.send(one, 1, &list(true));
        server.send(one, 2, &get("/d/7", false));
        assert_eq!(server.err(other, &delete("/d/7")), Code::OK);
        assert!(server.frames(one).is_empty());
    });
    let frames = server.frames(one);
    assert_eq!((xids(&frames), Reader::new(&frames[0].1).i32(), frames[2].0.err), (vec![1, -1, 2], Ok(100), Code::NO_NODE));
}

#[test]
fn long_lists_between_writes_see_those_before_them_and_are_answered_before_the_end() {
    let (mut server, one, _) = with_long_list();
    let requests = [delete("/d/1"), list(false), delete("/d/2"), list(false), Request::CloseSession];
    (1..).zip(&requests).for_each(|(xid, request)| server.send(one, xid, request));
    server.without_background(Server::settle);
    let frames = server.frames(one);
    assert_eq!((xids(&frames), [1, 3].map(|at| Reader::new(&frames[at].1).i32())), (vec![1, 2, 3, 4, 5], [Ok(99), Ok(98)]));
}

#[test]
fn who_leaves_before_a_long_list_is_made_leaves_nothing_behind() {
    let (mut server, one, other) = with_long_list();
    [one, other].into_iter().for_each(|client| server.send(client, 1, &list(true)));
    let under_way = server.shards[0].next_long_read().unwrap();
    assert!(server.shards[0].next_long_read().is_none(), "one at a time");
    [one, other].into_iter().for_each(|client| server.hang_up(client));
    let shard = &mut server.shards[0];
    shard.long_reply(under_way.answer());
    assert!(shard.next_long_read().is_none() && shard.watches().is_empty() && shard.figures().queued_bytes == 0);
}

#[test]
fn events_that_are_shared_reach_everybody_and_come_before_the_reply() {
    let mut server = Server::new();
    let crowd = [server.session(0), server.session(0), server.session(0)];
    server.call(crowd[0], &create("/a"));
    crowd.iter().for_each(|client| drop(server.call(*client, &Request::AddWatch { path: "/".into(), mode: 1 })));
    let raw = MultiOps::encode_ops(&vec![set("/a", -1); 10_000]);
    server.send(crowd[1], 7, &Request::Multi(MultiOps::from_encoded(&raw).unwrap()));
    server.settle();
    let events = vec![-1; 10_000];
    assert_eq!(crowd.map(|client| xids(&server.frames(client))), [events.clone(), [&events[..], &[7]].concat(), events]);
    assert_eq!(server.shards[0].figures().queued_bytes, 0);
}
