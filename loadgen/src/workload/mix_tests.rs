//! Tests that the mix accepts correct responses and reports incorrect ones.

use super::super::mix::{Mix, MixPlan, MixSent};
use super::super::{ConnectionHandle, Workload};
use crate::acl::EncodedAcl;
use crate::content::{Content, Directories, NodePaths, SizeDistribution};
use crate::meter::{Meter, SharedRunState};
use crate::operation::{OpTiming, Reply, Session};
use crate::spec::{KeyDistribution, MixEntry, OperationKind, WatchCounts};
use crate::stats::ViolationKind;
use falconer_wire::code::Code;
use falconer_wire::jute::{write_buffer, write_i32, write_string};
use falconer_wire::record::Stat;
use falconer_wire::response;
use std::sync::Arc;

const SIZE: u32 = 40;
const SPAN: OpTiming = OpTiming::at(0);

/// Fixture: a mix with one session and a meter.
struct MixFixture {
    mix: Mix,
    session: Session<MixSent>,
    meter: Meter,
    running: u32,
}

fn fixture(kind: &[OperationKind], one_server: bool) -> MixFixture {
    let operation = |&kind| MixEntry {
        kind,
        weight: 1,
        ops: [2, 2],
        ephemeral: false,
        sequential: false,
    };
    let plan = MixPlan {
        paths: NodePaths {
            root: "/r".into(),
            directories: Directories::Even(10),
            names: SizeDistribution::Fixed(0),
        },
        sizes: SizeDistribution::Fixed(SIZE),
        keys: 10..12,
        keys_total: 12,
        numbers: 0..2,
        population: 0,
        operations: kind.iter().map(operation).collect(),
        pick: KeyDistribution::Uniform,
        watch: WatchCounts::default(),
        access: EncodedAcl::new(&[]).unwrap(),
        one_server,
        seed: 1,
    };
    let mut session = Session::new(9000, 0);
    let mut bytes = Vec::new();
    response::connect(&mut bytes, 6000, 77, &[1; 16], Some(false));
    session.receive(&bytes, |_, _| {}).unwrap();
    MixFixture {
        mix: Mix::new(plan),
        session,
        meter: Meter::new(1, false, None, Arc::new(SharedRunState::default())),
        running: 0,
    }
}

impl MixFixture {
    fn handle(&mut self, index: usize) -> (&mut Mix, ConnectionHandle<'_, MixSent>) {
        let MixFixture {
            mix,
            session,
            meter,
            running,
        } = self;
        (
            mix,
            ConnectionHandle {
                index,
                server: 0,
                now_ns: 0,
                session,
                meter,
                running,
            },
        )
    }

    fn issue(&mut self, index: usize) {
        self.running += 1;
        let (mix, mut handle) = self.handle(index);
        assert!(mix.issue(&mut handle, SPAN));
    }

    /// Delivers a response to connection `index` and returns the violation it causes, if any.
    fn check(
        &mut self,
        index: usize,
        context: MixSent,
        err: Code,
        body: &[u8],
    ) -> Option<ViolationKind> {
        let before = self.meter.tally.misses.clone();
        self.running += 1;
        let (mix, mut handle) = self.handle(index);
        mix.reply(
            &mut handle,
            &Reply {
                context,
                timing: SPAN,
                err,
                body,
            },
        );
        let after = &self.meter.tally.misses;
        after
            .iter()
            .find(|(kind, count)| before.get(kind) != Some(count))
            .map(|(kind, _)| *kind)
    }
}

fn stat(version: i32, mzxid: i64) -> Vec<u8> {
    let mut body = Vec::new();
    Stat {
        version,
        mzxid,
        data_length: SIZE as i32,
        ..Stat::default()
    }
    .encode(&mut body);
    body
}

fn data_and_stat(key: u32, label: i32, version: i32, mzxid: i64) -> Vec<u8> {
    let mut body = Vec::new();
    let mut data = Vec::new();
    Content::new(SizeDistribution::Fixed(SIZE)).write(key, label, &mut data);
    write_buffer(&mut body, Some(&data));
    body.extend(stat(version, mzxid));
    body
}

/// Connection 0 has sent versions 1 and 2 of key 10, and version 1 is acknowledged.
fn written(one_server: bool) -> MixFixture {
    let mut fixture = fixture(&[OperationKind::Set], one_server);
    fixture.issue(0);
    fixture.issue(0);
    assert_eq!(
        fixture.check(
            0,
            MixSent::Set { key: 10, label: 1 },
            Code::OK,
            &stat(1, 100)
        ),
        None
    );
    fixture
}

#[test]
fn correct_responses_pass() {
    let mut fixture = written(true);
    let get = MixSent::Get { key: 10, floor: 1 };
    assert_eq!(
        fixture.check(0, get, Code::OK, &data_and_stat(10, 1, 1, 100)),
        None
    );
    assert_eq!(
        fixture.check(0, get, Code::OK, &data_and_stat(10, 2, 2, 101)),
        None
    );
    assert_eq!(
        fixture.check(
            0,
            MixSent::Set { key: 10, label: 2 },
            Code::OK,
            &stat(2, 101)
        ),
        None
    );
    assert_eq!(
        fixture.check(
            0,
            MixSent::Exists { key: 10, floor: 2 },
            Code::OK,
            &stat(2, 101)
        ),
        None
    );
}

#[test]
fn the_latest_node_is_read_most_and_must_exist_once_it_is_visible() {
    let mut fixture = fixture(&[OperationKind::Get], true);
    fixture.mix.plan.pick = KeyDistribution::Latest(0.99);
    for sequence in 0..10 {
        let mut path = String::new();
        let mut body = Vec::new();
        fixture.mix.plan.paths.own(&mut path, 1, sequence);
        write_string(&mut body, &path);
        assert_eq!(
            fixture.check(1, MixSent::Create { sequence }, Code::OK, &body),
            None
        );
    }
    for _ in 0..1000 {
        fixture.issue(0);
    }
    let sent: Vec<MixSent> = fixture
        .session
        .take_unanswered()
        .map(|(sent, _)| sent)
        .collect();
    let get = |sequence, must_exist| MixSent::GetCreated {
        number: 1,
        sequence,
        must_exist,
    };
    let reads = [9, 5, 0].map(|sequence| {
        sent.iter()
            .filter(|sent| **sent == get(sequence, true))
            .count()
    });
    assert!(
        reads[0] > reads[1] && reads[1] > reads[2] && reads[2] > 0,
        "{reads:?}"
    );
    assert_eq!(
        fixture.check(0, get(9, true), Code::OK, &data_and_stat(1 ^ 9, 0, 0, 5)),
        None
    );
    assert_eq!(
        fixture.check(0, get(9, true), Code::OK, &data_and_stat(1 ^ 8, 0, 0, 5)),
        Some(ViolationKind::Data)
    );
    assert_eq!(
        fixture.check(0, get(9, true), Code::NO_NODE, &[]),
        Some(ViolationKind::Code)
    );
    assert_eq!(fixture.check(0, get(9, false), Code::NO_NODE, &[]), None);
}

#[test]
fn stale_and_impossible_reads_are_reported() {
    let mut fixture = written(true);
    let get = MixSent::Get { key: 10, floor: 1 };
    assert_eq!(
        fixture.check(0, get, Code::OK, &data_and_stat(10, 0, 0, 90)),
        Some(ViolationKind::StaleRead)
    );
    assert_eq!(
        fixture.check(0, get, Code::OK, &data_and_stat(10, 3, 3, 102)),
        Some(ViolationKind::FromTheFuture)
    );
    assert_eq!(
        fixture.check(0, get, Code::OK, &data_and_stat(10, 0, 1, 100)),
        Some(ViolationKind::Data)
    );
    assert_eq!(
        fixture.check(0, get, Code::OK, &data_and_stat(11, 1, 1, 100)),
        Some(ViolationKind::Data)
    );
    assert_eq!(
        fixture.check(0, get, Code::OK, &data_and_stat(10, 2, 2, 100)),
        Some(ViolationKind::Mzxid)
    );
    assert_eq!(
        fixture.check(0, get, Code::OK, &data_and_stat(10, 1, 1, 101)),
        Some(ViolationKind::Mzxid)
    );
}

#[test]
fn a_lost_or_duplicated_write_is_a_version_violation() {
    for got in [1, 3] {
        assert_eq!(
            written(true).check(
                0,
                MixSent::Set { key: 10, label: 2 },
                Code::OK,
                &stat(got, 105)
            ),
            Some(ViolationKind::Version)
        );
    }
}

#[test]
fn a_lost_connection_allows_only_the_writes_in_flight() {
    let mut fixture = written(true);
    fixture.mix.lost(0, MixSent::Set { key: 10, label: 2 });
    let get = MixSent::Get { key: 10, floor: 1 };
    assert_eq!(
        fixture.check(0, get, Code::OK, &data_and_stat(10, 1, 1, 100)),
        None
    );
    assert_eq!(
        fixture.check(0, get, Code::OK, &data_and_stat(10, 0, 1, 100)),
        Some(ViolationKind::Data)
    );
    fixture.issue(0);
    // The lost set was not applied: the third set produces version 2, which resolves the
    // uncertainty.
    assert_eq!(
        fixture.check(
            0,
            MixSent::Set { key: 10, label: 3 },
            Code::OK,
            &stat(2, 107)
        ),
        None
    );
    assert_eq!(
        fixture.check(
            0,
            MixSent::Get { key: 10, floor: 2 },
            Code::OK,
            &data_and_stat(10, 3, 2, 107)
        ),
        None
    );
    fixture.issue(0);
    assert_eq!(
        fixture.check(
            0,
            MixSent::Set { key: 10, label: 4 },
            Code::OK,
            &stat(4, 108)
        ),
        Some(ViolationKind::Version)
    );
    let entry = fixture.mix.ledger().keys[0];
    assert_eq!(
        (entry.version_min, entry.version_max, entry.label),
        (3, 3, 4)
    );
}

/// Returns the minimum version that a connection's next read of key 10 accepts.
fn floor(fixture: &mut MixFixture, index: usize) -> i32 {
    for _ in 0..100 {
        fixture.issue(index);
        let sent = fixture.session.take_unanswered().last();
        if let Some((MixSent::Get { key: 10, floor }, _)) = sent {
            return floor;
        }
    }
    panic!("key 10 was never read");
}

#[test]
fn a_writer_must_read_its_own_write_and_other_sessions_the_acknowledged_one() {
    for (one_server, expected) in [(true, [2, 1]), (false, [2, 0])] {
        let mut fixture = written(one_server);
        fixture.mix.plan.operations[0].kind = OperationKind::Get;
        assert_eq!([floor(&mut fixture, 0), floor(&mut fixture, 1)], expected);
    }
}

#[test]
fn error_codes_truncated_responses_and_wrong_paths_are_reported() {
    let mut fixture = fixture(&[OperationKind::Create], true);
    let sent = MixSent::Create { sequence: 0 };
    assert_eq!(
        fixture.check(0, sent, Code::NODE_EXISTS, &[]),
        Some(ViolationKind::Code)
    );
    assert_eq!(fixture.meter.tally.codes[&-110], 1);
    assert_eq!(
        fixture.check(0, sent, Code::OK, &[0, 0]),
        Some(ViolationKind::Malformed)
    );
    let mut body = Vec::new();
    write_string(&mut body, "/r/c0000/n00000000");
    assert_eq!(fixture.check(0, sent, Code::OK, &body), None);
    assert_eq!(
        fixture.check(0, MixSent::Create { sequence: 1 }, Code::OK, &body),
        Some(ViolationKind::Path)
    );
    body.push(0);
    assert_eq!(
        fixture.check(0, sent, Code::OK, &body),
        Some(ViolationKind::Malformed)
    );
}

#[test]
fn a_list_must_hold_exactly_the_keys() {
    let mut fixture = fixture(&[OperationKind::List], true);
    let body = |names: &[&str], children: i32| {
        let mut body = Vec::new();
        write_i32(&mut body, names.len() as i32);
        for name in names {
            write_string(&mut body, name);
        }
        Stat {
            num_children: children,
            ..Stat::default()
        }
        .encode(&mut body);
        body
    };
    let list = MixSent::List { dir: 1 };
    assert_eq!(
        fixture.check(0, list, Code::OK, &body(&["k0000011", "k0000010"], 2)),
        None
    );
    assert_eq!(
        fixture.check(0, list, Code::OK, &body(&["k0000011"], 1)),
        Some(ViolationKind::List)
    );
    assert_eq!(
        fixture.check(0, list, Code::OK, &body(&["k0000011", "k0000010"], 3)),
        Some(ViolationKind::List)
    );
    assert_eq!(
        fixture.check(0, list, Code::OK, &body(&["k0000011", "k0000011"], 2)),
        Some(ViolationKind::List)
    );
}

#[test]
fn sequence_numbers_must_grow() {
    let mut fixture = fixture(&[OperationKind::Create], true);
    fixture.mix.own[0].in_flight = 3;
    let path = |name: &str| {
        let mut body = Vec::new();
        write_string(&mut body, &format!("/r/q0000/{name}"));
        body
    };
    let sent = MixSent::CreateSequential;
    assert_eq!(
        fixture.check(0, sent, Code::OK, &path("s-0000000007")),
        None
    );
    assert_eq!(
        fixture.check(0, sent, Code::OK, &path("s-0000000007")),
        Some(ViolationKind::Sequence)
    );
    assert_eq!(
        fixture.check(0, sent, Code::OK, &path("s-8")),
        Some(ViolationKind::Path)
    );
    let mut ledger = fixture.mix.ledger();
    assert_eq!(ledger.repeated_sequences(), [("/r/q0000".to_string(), 7)]);
    assert_eq!(ledger.children["/r/q0000"], (2, 2));
}

#[test]
fn a_multi_is_checked_part_by_part() {
    let mut fixture = fixture(&[OperationKind::MultiSet], true);
    fixture.issue(0);
    let sent = MixSent::MultiSet { first: 0, count: 1 };
    let body = |version: i32| {
        let mut body = Vec::new();
        response::multi_header(&mut body, 5, false, 0);
        body.extend(stat(version, 50));
        response::multi_end(&mut body);
        body
    };
    assert_eq!(
        fixture.check(0, sent, Code::OK, &body(2)),
        Some(ViolationKind::Version)
    );
    assert_eq!(fixture.check(0, sent, Code::OK, &body(1)), None);
    let mut refused = Vec::new();
    response::multi_error(&mut refused, Code::BAD_VERSION);
    response::multi_end(&mut refused);
    assert_eq!(
        fixture.check(0, sent, Code::OK, &refused),
        Some(ViolationKind::Code)
    );
}

#[test]
fn creates_and_deletes_keep_the_population() {
    let mut fixture = fixture(&[OperationKind::Create, OperationKind::Delete], true);
    fixture.mix.plan.population = 20;
    fixture.mix.own[0].next = 20;
    for _ in 0..5000 {
        fixture.issue(0);
        let live = fixture.mix.own[0].next - fixture.mix.own[0].oldest;
        assert!((11..=30).contains(&live), "{live}");
    }
}
