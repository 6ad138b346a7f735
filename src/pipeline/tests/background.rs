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
