//! Tests that skipping removals spares their cost, and changes no result.

use super::*;
use crate::acl::identities::Identities;
use crate::prepare::PrepareConfig;
use falconer_tree::{ApplyOptions, ApplyOutput};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::BatchBuilder;
use falconer_wire::random::SimRng;
use falconer_wire::request::{CreateRequest, OPEN_ACL};
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::zxid::Zxid;

/// More than any multi here has operations.
const CHILDREN: usize = 10;
const SESSION: i64 = 1;

fn create_with<'a>(path: &'a str, data: &'a [u8], mode: CreateMode) -> Request<'a> {
    Request::Create(CreateRequest {
        path: path.into(),
        data: Some(data),
        acl: OPEN_ACL,
        mode,
    })
}

fn create(path: &str) -> Request<'_> {
    create_with(path, b"", CreateMode::Persistent)
}

fn check(path: &str, version: i32) -> Request<'_> {
    let path = path.into();
    Request::Check { path, version }
}

fn remove_all(path: &str) -> Request<'_> {
    Request::Extension(ExtensionRequest::RemoveRecursive {
        path: path.into(),
        nodes_max: u32::MAX,
    })
}

fn state_with_session() -> TreeState {
    let mut state = TreeState::new(false);
    let txn = Txn {
        zxid: state.applied().next(),
        time_ms: 0,
        session: SESSION,
        origin: Origin::default(),
        op: Op::CreateSession {
            timeout_ms: 5000,
            password: [0; 16],
        },
    };
    let mut builder = BatchBuilder::default();
    builder.push(&txn).unwrap();
    state.replay(&builder.close(0, Zxid::ZERO, 0, AlignedBuf::with_capacity(0)));
    state
}

struct TestTree {
    state: TreeState,
    preparer: Preparer,
}

impl TestTree {
    /// Three large subtrees. One has all the ephemeral nodes that the session may have, one has the
    /// next sequential name, and one fills the quota of `/q`.
    fn new() -> TestTree {
        let mut config = PrepareConfig {
            enforce_quota: true,
            ..PrepareConfig::default()
        };
        config.rules.ephemeral_weight_max = 1;
        let mut tree = TestTree {
            state: state_with_session(),
            preparer: Preparer::new(config),
        };
        let limits = format!("count=-1,bytes=-1=;countHardLimit={}", CHILDREN + 2);
        let mode = CreateMode::Persistent;
        tree.keep(&[
            create("/zookeeper/quota/q"),
            create_with(
                "/zookeeper/quota/q/zookeeper_limits",
                limits.as_bytes(),
                mode,
            ),
            create_with(
                "/zookeeper/quota/q/zookeeper_stats",
                b"count=0,bytes=0",
                mode,
            ),
        ]);
        tree.keep(&["/a-b", "/s", "/q"].map(create));
        for top in ["/a", "/s/0000000001", "/q/a"] {
            tree.keep(&[create(top)]);
            for child in 0..CHILDREN {
                tree.keep(&[create(&format!("{top}/{child}"))]);
            }
        }
        tree.keep(&[create_with("/a/e", b"", CreateMode::Ephemeral)]);
        tree
    }

    fn keep(&mut self, requests: &[Request<'_>]) {
        let (codes, _) = self.run(requests, Removals::Applied, true).unwrap();
        assert_eq!(codes, None);
    }

    /// Returns the codes if the multi fails, and the number of changed nodes.
    fn run(
        &mut self,
        requests: &[Request<'_>],
        removals: Removals,
        keeps: bool,
    ) -> Option<(Option<Vec<Code>>, u64)> {
        let encoded = MultiOps::encode_ops(requests);
        let ops = MultiOps::from_encoded(&encoded).unwrap();
        let ids = Identities::default();
        let requester = Requester::new(SESSION, &ids, 0, false);
        let mut output = ApplyOutput::default();
        let zxid = self.state.applied().next();
        let mut applier = self
            .state
            .begin_multi(zxid, 0, &mut output, ApplyOptions::default());

        let no_plan = |_: &TreeState| PathPlan::NONE;
        let outcome = self
            .preparer
            .multi(&requester, &mut applier, &ops, removals, no_plan);
        if keeps {
            applier.keep();
        } else {
            applier.undo();
        }
        self.state.settle();
        outcome.map(|(decision, nodes)| (decision.err(), nodes))
    }
}

#[test]
fn a_multi_that_fails_elsewhere_removes_no_subtree() {
    let requests = [
        remove_all("/a"),
        remove_all("/q"),
        create_with("/item-", b"", CreateMode::PersistentSequential),
        check("/zookeeper/config", -1),
        check("/a-b", 7),
    ];
    let codes = vec![Code::OK, Code::OK, Code::OK, Code::OK, Code::BAD_VERSION];
    let outcome = TestTree::new().run(&requests, Removals::Skipped, false);
    assert_eq!(outcome, Some((Some(codes), 4)));
}

#[test]
fn a_removal_at_the_end_needs_no_second_pass() {
    let requests = [check("/a-b", 0), remove_all("/a")];
    let mut tree = TestTree::new();
    let (codes, _) = tree.run(&requests, Removals::Skipped, true).unwrap();
    assert_eq!(codes, None);
    assert!(tree.state.find("/a").is_none());
}

#[test]
fn skipping_removals_never_changes_a_result() {
    const PATHS: [&str; 13] = [
        "/",
        "/a",
        "/a/",
        "/a/1",
        "/a/new",
        "/a-b",
        "/new",
        "/s",
        "/s/",
        "/q",
        "/q/new",
        "/zookeeper/quota/q",
        "/zookeeper/quota/q/zookeeper_stats",
    ];
    const TOPS: [&str; 4] = ["/a", "/s/0000000001", "/q/a", "/zookeeper/quota/q"];

    let mut tree = TestTree::new();
    assert_eq!(
        tree.run(&[create("/q/new")], Removals::Applied, false),
        Some((Some(vec![Code::QUOTA_EXCEEDED]), 0))
    );

    let mut rng = SimRng::new(1);
    let mut spared = 0;
    for _ in 0..5000 {
        let mut next_request = || {
            let path = PATHS[rng.below(PATHS.len())];
            match rng.below(9) {
                0..3 => remove_all(TOPS[rng.below(TOPS.len())]),
                3 => remove_all(path),
                4 => create(path),
                5 => create_with(path, b"", CreateMode::PersistentSequential),
                6 => check(path, rng.below(2) as i32 - 1),
                7 => create_with(path, b"", CreateMode::Ephemeral),
                _ => Request::Delete {
                    path: path.into(),
                    version: -1,
                },
            }
        };
        let requests: [Request<'_>; 4] = std::array::from_fn(|_| next_request());

        let (expected, all_nodes) = tree.run(&requests, Removals::Applied, false).unwrap();
        if let Some((codes, nodes)) = tree.run(&requests, Removals::Skipped, false) {
            assert_eq!(codes, expected, "{requests:?}");
            spared += usize::from(nodes < all_nodes);
        }
    }
    assert!(spared > 100, "only {spared} multis were spared a removal");
}
