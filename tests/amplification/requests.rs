//! Every request of the client protocol, alone, pipelined and in a multi, against trees and clients
//! of every shape.

use super::meter::{Findings, cpu_margin, measure};
use super::world::{Dimension, Shape, World, feed_record, frame, int, levels, text};
use falconer_core::cost;
use falconer_core::handoff::message::is_sequenced;
use falconer_core::shard::bounds::ShardLimits;
use falconer_wire::code::Code;
use falconer_wire::extension::opcode as extension;
use falconer_wire::feed::opcode as feed;
use falconer_wire::limits::{FRAME_BYTES_MAX, MULTI_READ_BYTES_MAX};
use falconer_wire::request::keeper::LIST_RECURSIVE;
use falconer_wire::request::{Request, opcode};

/// Pipelined requests are independent, so fewer of them show as much as the operations of a multi.
const PIPELINED_MAX: usize = 50;
/// Large responses are repeated only up to this total, for the sake of the test's own time.
const RESPONSES_BYTES_MAX: usize = 16 << 20;
/// The feed's fixed budget for the previous values of one transaction, in a buffer that may be
/// twice as large.
const FEED_COPY_BYTES: u64 = 8 << 20;

/// Returns the opcode and record of each case, with those that remove nodes last.
fn cases(world: &World) -> Vec<(i32, Vec<u8>)> {
    let parent = &text(&world.parent)[..];
    let child = &text(format!("{}/0", world.parent))[..];
    let any = &int(-1)[..];
    let create = |mode| world.create_record(&format!("{}/new{mode}-", world.parent), mode);
    let count = world
        .shape
        .size(Dimension::Repetition)
        .min(FRAME_BYTES_MAX / 6 / (parent.len() + 8));
    let paths: Vec<u8> = int(count as i32)
        .into_iter()
        .chain((0..count).flat_map(|n| text(format!("{}/{n}", world.parent))))
        .collect();
    let auth_acl = [int(1), int(31), text("auth"), text("")].concat();
    vec![
        (opcode::PING, vec![]),
        (opcode::WHO_AM_I, vec![]),
        (opcode::AUTH, world.auth_record()),
        (opcode::SASL, world.value()),
        (opcode::EXISTS, [child, &[1]].concat()),
        (opcode::GET_DATA, [child, &[1]].concat()),
        (opcode::GET_ACL, child.into()),
        (opcode::GET_CHILDREN, [parent, &[1]].concat()),
        (opcode::GET_CHILDREN2, [parent, &[1]].concat()),
        (opcode::GET_ALL_CHILDREN_NUMBER, parent.into()),
        (opcode::GET_EPHEMERALS, parent.into()),
        (opcode::SYNC, parent.into()),
        (opcode::ADD_WATCH, [parent, &int(1)].concat()),
        (opcode::CHECK_WATCHES, [parent, &int(3)].concat()),
        (opcode::REMOVE_WATCHES, [parent, &int(3)].concat()),
        (opcode::SET_WATCHES, [vec![0; 8], paths.repeat(3)].concat()),
        (opcode::SET_WATCHES2, [vec![0; 8], paths.repeat(5)].concat()),
        (extension::FILTERED_LIST, [parent, &[1, 2]].concat()),
        (
            extension::LIST_WITH_STATS_AND_DATA,
            [parent, &[1, 0, 1, 1]].concat(),
        ),
        (
            extension::CHILDREN_PAGE,
            [parent, &text(""), &int(0), &int(0), &[1]].concat(),
        ),
        (extension::TYPED_STAT, child.into()),
        (extension::SUBTREE_PAGE, [parent, &[1]].concat()),
        (extension::CHECK_NOT_EXISTS, [child, &int(1000)].concat()),
        (extension::CHECK_STAT, [child, any, &[0xff; 68]].concat()),
        (LIST_RECURSIVE, [&text("/"), any].concat()),
        (feed::FEED, feed_record("/", true)),
        (
            feed::FEED_SELECT,
            [
                feed_record("/", true),
                int(63),
                text("/n").repeat(63),
                int(0),
                vec![1, 1],
            ]
            .concat(),
        ),
        (feed::FEED_CREDIT, int(i32::MAX)),
        (feed::FEED_STOP, vec![]),
        (
            opcode::RECONFIG,
            [&world.value(), any, any, any, any].concat(),
        ),
        (extension::LEAD, int(1)),
        (extension::REPLACE, vec![]),
        (opcode::CHECK, [child, any].concat()),
        (
            opcode::SET_ACL,
            [child, &world.acl(world.shape.size(Dimension::Acl)), any].concat(),
        ),
        (opcode::SET_DATA, [child, &world.value(), any].concat()),
        (opcode::CREATE, create(2)),
        (
            opcode::CREATE,
            [
                text(format!("{}/private-", world.parent)),
                text(""),
                auth_acl,
                int(3),
            ]
            .concat(),
        ),
        (opcode::CREATE2, create(3)),
        (opcode::CREATE_CONTAINER, create(4)),
        (
            opcode::CREATE_TTL,
            [create(6), 1_000_000_000i64.to_be_bytes().into()].concat(),
        ),
        (extension::CREATE_IF_NOT_EXISTS, create(0)),
        (opcode::CLOSE_SESSION, vec![]),
        (extension::TRY_REMOVE, [parent, any].concat()),
        (opcode::DELETE, [child, any].concat()),
        (
            extension::REMOVE_RECURSIVE,
            [text("/n"), int(i32::MAX)].concat(),
        ),
        (
            extension::REMOVE_RECURSIVE,
            [parent, &int(i32::MAX)].concat(),
        ),
    ]
}

fn multi(op: i32, record: &[u8], count: usize) -> Vec<u8> {
    [
        [&int(op), &[0][..], &int(-1), record]
            .concat()
            .repeat(count),
        int(-1),
        vec![1],
        int(-1),
    ]
    .concat()
}

/// Returns what the server charges to its budgets before it executes a request: the cost of a
/// write, or a visit to each node for a read.
fn charge(world: &World, op: i32, record: &[u8]) -> u64 {
    let state = world.server.shards[0].state();
    let identity_bytes = world.shape.size(Dimension::Identity);
    match Request::decode(op, record) {
        Ok(request) if is_sequenced(op) => {
            let copy_bytes = if cost::nodes_asked(state, 0, &request) > 1 {
                FEED_COPY_BYTES
            } else {
                0
            };
            cost::of_write(state, 0, &request, record.len() + identity_bytes) + copy_bytes
        }
        _ => state.node_count() as u64 * cost::CHILD,
    }
}

/// Returns whether one request has got as far as an ordinary client can. A refusal costs little, so
/// a case that is refused by mistake would measure nothing.
fn has_reached_operation(op: i32, codes: &[i32], shape: Shape, has_features: bool) -> bool {
    let Some(code) = codes.first().copied().map(Code) else {
        // The response to a ping has an xid of its own.
        return op == opcode::PING;
    };
    match op {
        // It exists only in a multi.
        opcode::CHECK => code == Code::UNIMPLEMENTED,
        opcode::CREATE_TTL if !has_features => code == Code::UNIMPLEMENTED,
        // These are for operators.
        opcode::RECONFIG => code == Code::RECONFIG_DISABLED,
        extension::LEAD | extension::REPLACE => code == Code::NO_AUTH,
        // Two large dimensions can exceed the limit of these operations.
        extension::REMOVE_RECURSIVE if code == Code::NOT_EMPTY => shape.is_pair(),
        extension::LIST_WITH_STATS_AND_DATA | LIST_RECURSIVE if code == Code::BAD_ARGUMENTS => {
            shape.is_pair()
        }
        _ => code == Code::OK,
    }
}

fn check_shape(shape: Shape, has_features: bool, findings: &mut Findings) {
    let mut world = World::new(shape, has_features, ShardLimits::default());
    for (op, record) in cases(&world) {
        let mut send = |outer: i32, record: &[u8], count: usize| {
            let client = world.connect();
            let frames = frame(outer, record).repeat(count);
            let charged = count as u64 * charge(&world, outer, record);
            // Reading this node makes it a Keeper client, whose multiReads may hold more kinds of
            // operation.
            if has_features {
                world.exchange(
                    client,
                    &frame(
                        opcode::GET_DATA,
                        &[text("/keeper/feature_flags"), vec![0]].concat(),
                    ),
                );
            }
            if [opcode::CHECK_WATCHES, opcode::REMOVE_WATCHES].contains(&op) {
                let watch = [text(&world.parent), int(1)].concat();
                world.exchange(client, &frame(opcode::ADD_WATCH, &watch));
            }
            let ((codes, received), usage) = measure(|| world.exchange(client, &frames));
            let case =
                format!("{count} of opcode {op} as {outer}, {shape:?}, features {has_features}");
            // A multiRead costs its connection instead of receiving results beyond their limit.
            let is_cut_off = outer == opcode::MULTI_READ && world.server.is_closed(client);
            let withheld = if is_cut_off { MULTI_READ_BYTES_MAX } else { 0 };
            findings.check(
                &case,
                usage,
                frames.len() + received + withheld,
                charged + world.server.shards[0].watches().bytes() as u64,
            );
            world.server.hang_up(client);
            (codes, received)
        };
        let (codes, response_bytes) = send(op, &record, 1);
        assert!(
            has_reached_operation(op, &codes, shape, has_features),
            "opcode {op} got {codes:?}, {shape:?}, features {has_features}"
        );
        let count = shape
            .size(Dimension::Repetition)
            .min(FRAME_BYTES_MAX / (record.len() + 32))
            .min(RESPONSES_BYTES_MAX / (response_bytes + 1));
        if count > 1 {
            send(op, &record, count.min(PIPELINED_MAX));
            let operations = multi(op, &record, count);
            for outer in [opcode::MULTI, opcode::MULTI_READ].into_iter() {
                _ = send(outer, &operations, 1)
            }
        }
    }
}

fn check_all_shapes(has_features: bool) {
    let findings: Vec<_> = Shape::all()
        .flat_map(|shape| Findings::of(|findings| check_shape(shape, has_features, findings)))
        .collect();
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}

#[test]
fn no_request_is_amplified() {
    check_all_shapes(false);
}

#[test]
fn no_request_is_amplified_by_optional_features() {
    check_all_shapes(true);
}

/// Returns the CPU time of a multi that changes the node at `path`.
fn cpu_ns_of_sets(world: &mut World, path: &str) -> u64 {
    const SETS: usize = 40;
    let version = |world: &World| world.server.shards[0].state().find(path).unwrap().version();
    let version_before = version(world);
    let client = world.connect();
    let set = [text(path), text("x"), int(-1)].concat();
    let frames = frame(opcode::MULTI, &multi(opcode::SET_DATA, &set, SETS));
    let (_, usage) = measure(|| world.exchange(client, &frames));
    assert_eq!(version(world), version_before + SETS as i32);
    usage.cpu_ns
}

/// The lookup of a quota must not take a pass over the path for each level that has one.
#[test]
fn nested_quotas_add_a_constant_factor() {
    const DEPTH: usize = 500;
    const FACTOR_MAX: u64 = 5;
    let [limited, beside] =
        ["q", "b"].map(|letter| format!("/{}", letter.repeat(40)).repeat(DEPTH));
    let mut world = World::new(Shape::all().last().unwrap(), true, ShardLimits::default());
    let client = world.connect();
    world.create_all(client, &[levels(&limited), levels(&beside)].concat());
    let without_quotas_ns = cpu_ns_of_sets(&mut world, &beside);
    world.limit_each_level(client, &limited);
    for path in [&limited, &beside] {
        let cpu_ns = cpu_ns_of_sets(&mut world, path);
        eprintln!("{cpu_ns} ns below {path:.2}, and {without_quotas_ns} ns without quotas");
        assert!(cpu_ns < cpu_margin() * FACTOR_MAX * without_quotas_ns);
    }
}

/// Watches, the change feed and the audit log each need the full path of every deleted node.
#[test]
fn a_bulk_deletion_holds_each_long_path_once() {
    const NODES: usize = 500;
    const SESSION_MS: i32 = 10_000;
    const EPHEMERAL: i32 = 1;
    let parent = format!("/{}", "p".repeat(20_000));
    let remove = [text(&parent), int(i32::MAX)].concat();
    let remove_in_multi = multi(extension::REMOVE_RECURSIVE, &remove, 1);
    for (case, request) in [
        ("close", Some(frame(opcode::CLOSE_SESSION, &[]))),
        ("expiry", None),
        ("delete", Some(frame(extension::REMOVE_RECURSIVE, &remove))),
        ("multi", Some(frame(opcode::MULTI, &remove_in_multi))),
    ] {
        let mut world = World::new(Shape::all().last().unwrap(), true, ShardLimits::default());
        // Its responses would hold the paths too.
        world.server.hang_up(world.bystander);
        let client = world.server.accept(0, [1; 16]);
        world.server.shake_hands(client, 0, &[0; 16], SESSION_MS);
        world.create_all(client, std::slice::from_ref(&parent));
        let create = |number| {
            let record = world.create_record(&format!("{parent}/{number}"), EPHEMERAL);
            frame(opcode::CREATE, &record)
        };
        let creates: Vec<u8> = (0..NODES).flat_map(create).collect();
        assert_eq!(world.exchange(client, &creates).0, [0; NODES]);

        let ((), usage) = measure(|| match &request {
            Some(request) => drop(world.exchange(client, request)),
            None => {
                for _ in 0..3 * SESSION_MS / 100 {
                    world.server.wait(100);
                }
            }
        });
        let state = world.server.shards[0].state();
        assert!(state.find(&format!("{parent}/0")).is_none(), "{case}");
        let path_bytes = (NODES * parent.len()) as u64;
        assert!(usage.peak_bytes < path_bytes * 5 / 4, "{case}: {usage:?}");
    }
}

fn small_world(bounds: ShardLimits) -> World {
    World::new(Shape::all().last().unwrap(), false, bounds)
}

/// A buffer that doubles copies the record a second time.
#[test]
fn the_stat_after_a_long_record_does_not_double_the_buffer() {
    let mut world = small_world(ShardLimits::default());
    let client = world.connect();
    let name = |number| format!("/long/{number:0200}");
    world.create_all(client, &["/long".into()]);
    world.create_all(client, &Vec::from_iter((0..3000).map(name)));
    let set = [text("/long"), text(vec![7; 900_000]), int(-1)].concat();
    let (codes, _) = world.exchange(client, &frame(opcode::SET_DATA, &set));
    assert_eq!(codes, [0]);

    let mut doubled = Vec::new();
    for op in [opcode::GET_DATA, opcode::GET_CHILDREN2] {
        let read = frame(op, &[text("/long"), vec![0]].concat());
        // The second read of a list fills the cache.
        world.exchange(client, &read);
        world.exchange(client, &read);
        world.server.pass(1);

        world.server.receive(client, &read);
        let shard = &mut world.server.shards[client.shard];
        let output = shard.take_output(client.conn);
        assert!(output.len() > 600_000, "opcode {op}");
        if output.capacity() > output.len() * 3 / 2 {
            doubled.push(op);
        }
        shard.sent(client.conn, output);
    }
    assert_eq!(doubled, [0; 0]);
}

#[test]
fn every_opcode_that_the_server_knows_has_a_well_formed_case() {
    let mut world = small_world(ShardLimits::default());
    let cases = cases(&world);
    let mut code_of = |op: i32, record: &[u8]| {
        let client = world.connect();
        let code = world.exchange(client, &frame(op, record)).0.pop().map(Code);
        world.server.hang_up(client);
        code
    };
    for (op, record) in &cases {
        assert_ne!(
            code_of(*op, record),
            Some(Code::MARSHALLING_ERROR),
            "the case of opcode {op}"
        );
    }
    let has_case = |op: &i32| {
        [opcode::MULTI, opcode::MULTI_READ].contains(op)
            || cases.iter().any(|(known, _)| known == op)
    };
    let missing: Vec<i32> = (-100..3000)
        .filter(|op| !has_case(op) && code_of(*op, &[]) != Some(Code::UNIMPLEMENTED))
        .collect();
    assert_eq!(missing, [0; 0], "these opcodes need a case");
}

#[test]
fn a_connection_may_use_all_of_the_budgets_for_watches() {
    let defaults = ShardLimits::default();
    for (bounds, path_bytes) in [
        (
            ShardLimits {
                watch_bytes_max: 16 << 20,
                ..defaults
            },
            500_000,
        ),
        (
            ShardLimits {
                watches_max: 5000,
                ..defaults
            },
            8,
        ),
    ] {
        let mut world = small_world(bounds);
        let mut fill = || {
            let client = world.connect();
            let count = 5000.min((20 << 20) / path_bytes);
            let watch = |number: usize| {
                frame(
                    opcode::ADD_WATCH,
                    &[text(format!("/{number}{}", "n".repeat(path_bytes))), int(0)].concat(),
                )
            };
            world
                .exchange(client, &(0..count).flat_map(watch).collect::<Vec<_>>())
                .0
                .into_iter()
                .filter(|code| *code == 0)
                .count()
        };
        let first = fill();
        let second = fill();
        let granted_bytes = first * path_bytes;
        // A persistent watch counts twice.
        assert!(first == 2500 || granted_bytes > 15 << 20, "{first} watches");
        assert!(second * path_bytes <= 64 << 10, "{second} more watches");
    }
}
