//! `mirror --to-backup` and `mirror --verify`: the two ends of a migration that keeps every `Stat`.
//!
//! ```text
//! source ── --to-backup ──> file ── restore ──> target <── --verify ──> source
//! ```

use super::Mirror;
use super::endpoint::{MirrorEndpoint, MirrorRateLimiter};
use super::exact_copy::{ExactCopy, Pass};
use super::report::{MirrorReport, MirrorState};
use super::task::{PASSES, PAUSE_FACTOR, POLL_INTERVAL, RECONNECT_PAUSE, is_interruption};
use crate::access::ClientSettings;
use crate::backup::NewBackupFile;
use crate::error::CliError;
use crate::path::{ROOT, below, name};
use crate::transfer::{reports_types, warn_about_types};
use crate::walk::SYSTEM;
use falconer_core::zookeeper::{FileAcl, FileNode, ZkTree, ZkTreeRecords};
use falconer_wire::record::Acl;
use falconer_wire::zxid::Zxid;
use serde_json::json;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// Shortest pause between two passes while the source has clients.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const DIFFERENCES_SHOWN: usize = 20;

fn open(arguments: &Mirror, access: ClientSettings, top: &str) -> Result<MirrorEndpoint, CliError> {
    let mut server = MirrorEndpoint::open(access, arguments.to.timeout_s(), top)?;
    if server.server_path() != ROOT {
        return Err(CliError::Usage(format!("{}: --to-backup and --verify work on whole trees; use HOST:PORT/", server.name)));
    }
    server.reads_types = reports_types(&server.connection)?;
    Ok(server)
}

/// Clients wait for the last passes, so there is no default limit.
fn limiter(arguments: &Mirror) -> MirrorRateLimiter {
    MirrorRateLimiter::new(if arguments.typed.contains("rate") { arguments.rate } else { u32::MAX })
}

pub(super) fn to_backup(arguments: &Mirror, path: &Path) -> Result<(), CliError> {
    let file = NewBackupFile::create(path, arguments.overwrite)?;
    let mut source = open(arguments, arguments.source_access()?, &arguments.source.path)?;
    if !source.reads_types {
        warn_about_types();
    }
    let mut report = MirrorReport::new(arguments.json);
    report.print(MirrorState::Copying, &format!("reading {}", source.name))?;
    let copy = copy_until_quiet(arguments, &mut source, &mut report);
    let last_seen = Zxid::from(source.connection.last_zxid());
    source.connection.close();
    let tree = copy?.into_tree();
    let zxid = tree.nodes().flat_map(|(_, node)| [node.stat.czxid, node.stat.mzxid, node.stat.pzxid]).fold(last_seen, Zxid::max);
    file.write(&ZkTreeRecords { tree: &tree, zxid })?;
    report.print(MirrorState::Equal, &format!("equal: {} nodes as of zxid {zxid}, saved in {}", tree.nodes().len(), path.display()))
}

/// Makes passes until one finds no change and, without `--once`, no ephemeral node.
fn copy_until_quiet(arguments: &Mirror, source: &mut MirrorEndpoint, report: &mut MirrorReport) -> Result<ExactCopy, CliError> {
    let (mut copy, mut limiter, mut busy_passes, mut is_waiting) = (ExactCopy::default(), limiter(arguments), 0, false);
    loop {
        let begin = Instant::now();
        let Pass { changes, last_changed, ephemerals } = match copy.refresh(source, &mut limiter) {
            Err(error) if !arguments.once && is_interruption(&error) => {
                if !std::mem::replace(&mut is_waiting, true) {
                    report.print(MirrorState::Waiting, &format!("waiting for {}: {error}", source.name))?;
                }
                thread::sleep(RECONNECT_PAUSE);
                continue;
            }
            pass => pass?,
        };
        is_waiting = false;
        let summary = format!("{} nodes, {changes} changed, in {:.1} s", copy.node_count(), begin.elapsed().as_secs_f64());
        if let Some(ephemeral) = ephemerals.first().filter(|_| !arguments.once) {
            report.print(MirrorState::Following, &format!("{summary}. To finish, stop the clients; one owns {ephemeral}"))?;
            let every = arguments.compare_every.map(|seconds| Duration::from_secs(seconds.into()));
            wait_for_deletion(source, &ephemerals, every.unwrap_or(PAUSE_MIN.max(begin.elapsed() * PAUSE_FACTOR)));
            continue;
        }
        if changes == 0 {
            return Ok(copy);
        }
        busy_passes += 1;
        if busy_passes < PASSES {
            report.print(MirrorState::Copying, &summary)?;
        } else if arguments.once {
            let why = format!("{} changed during each of {PASSES} comparisons, such as {last_changed}", source.name);
            return Err(CliError::Failed(format!("{why}. Nothing was saved; stop its writers and try again")));
        } else {
            report.print(MirrorState::Following, &format!("{summary}. To finish, stop the clients; one changed {last_changed}"))?;
            thread::sleep(RECONNECT_PAUSE);
        }
    }
}

/// Returns when all `paths` are gone, or after `timeout`. The next pass reports any error.
fn wait_for_deletion(source: &mut MirrorEndpoint, paths: &[String], timeout: Duration) {
    let begin = Instant::now();
    while begin.elapsed() < timeout && source.stats(paths.iter()).is_ok_and(|stats| stats.iter().any(Option::is_some)) {
        thread::sleep(POLL_INTERVAL);
    }
}

pub(super) fn verify(arguments: &Mirror) -> Result<(), CliError> {
    let source = open(arguments, arguments.source_access()?, &arguments.source.path)?;
    let target = open(arguments, arguments.target_access()?, &arguments.target().path)?;
    if source.name == target.name {
        return Err(CliError::Usage(format!("{} is both the source and the target", source.name)));
    }
    let reads_types = source.reads_types && target.reads_types;
    let read = |mut server: MirrorEndpoint| {
        server.reads_types = reads_types;
        let mut copy = ExactCopy::default();
        let pass = copy.refresh(&mut server, &mut limiter(arguments));
        server.connection.close();
        pass.map(|_| copy.into_tree())
    };
    let (source, target) = thread::scope(|scope| {
        let target = scope.spawn(|| read(target));
        (read(source), target.join().expect("reading a tree does not panic"))
    });
    let (source, target, mut report, mut count) = (source?, target?, MirrorReport::new(arguments.json), 0);
    for (path, difference) in differences(&source, &target) {
        count += 1;
        if arguments.json || count <= DIFFERENCES_SHOWN {
            report.out.result(&json!({ "path": path, "difference": difference }), format_args!("{path}: {difference}"))?;
        }
    }
    match count {
        0 => report.print_equal(source.nodes().len()),
        _ => Err(CliError::Failed(format!("the trees differ in {count} of their nodes; do not move the clients to the target"))),
    }
}

/// Returns each node that differs, with a description. Of the system nodes, only quota limits count.
fn differences<'t>(source: &'t ZkTree, target: &'t ZkTree) -> impl Iterator<Item = (&'t str, String)> {
    let changed = source.nodes().filter_map(|(path, node)| {
        let Some(copy) = target.node(path) else { return Some((path, "only in the source".into())) };
        let (ours, theirs) = (node.stat, copy.stat);
        let fields = [
            ("data", node.data == copy.data),
            ("ACL", acl(source, node) == acl(target, copy)),
            ("type", ours.owner == theirs.owner),
            ("versions", (ours.version, ours.aversion) == (theirs.version, theirs.aversion)),
            ("times", (ours.ctime_ms, ours.mtime_ms) == (theirs.ctime_ms, theirs.mtime_ms)),
            ("zxids", (ours.czxid, ours.mzxid, ours.pzxid) == (theirs.czxid, theirs.mzxid, theirs.pzxid)),
            ("sequence counter", ours.creates == theirs.creates),
        ];
        let differing: Vec<_> = fields.into_iter().filter_map(|(field, is_equal)| (!is_equal).then_some(field)).collect();
        (!differing.is_empty()).then(|| (path, format!("differs in {}", differing.join(", "))))
    });
    let surplus = target.nodes().filter(|(path, _)| source.node(path).is_none()).map(|(path, _)| (path, "only in the target".into()));
    changed.chain(surplus).filter(|(path, _)| below(SYSTEM, path).is_none() || name(path) == "zookeeper_limits")
}

fn acl<'t>(tree: &'t ZkTree, node: &FileNode) -> Option<&'t [Acl]> {
    (node.acl != FileAcl::OPEN).then(|| tree.acl(node.acl))
}
