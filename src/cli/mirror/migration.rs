//! `mirror --to-backup`: the first step of a migration that keeps every `Stat`.
//!
//! ```text
//! source ── --to-backup ──> file ── restore ──> target <── --verify ──> source
//! ```

use super::Mirror;
use super::endpoint::{MirrorEndpoint, MirrorRateLimiter};
use super::exact_copy::{ExactCopy, Pass};
use super::report::{MirrorReport, MirrorState, ProgressTimer};
use super::task::{PASSES, PAUSE_FACTOR, POLL_INTERVAL, RECONNECT_PAUSE, is_interruption};
use crate::access::ClientSettings;
use crate::backup::NewBackupFile;
use crate::error::CliError;
use crate::path::join;
use crate::subtree::transfer::{reports_types, warn_about_types};
use falconer_client::address::split_chroot;
use falconer_wire::zxid::Zxid;
use falconer_zookeeper::ZkTreeRecords;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// Shortest pause between two passes while the source has clients.
const PAUSE_MIN: Duration = Duration::from_secs(10);

/// Opens a session without a chroot, because a copy keeps full paths, and the quotas of a subtree
/// are outside it.
pub(super) fn open(
    arguments: &Mirror,
    mut access: ClientSettings,
    path: &str,
) -> Result<MirrorEndpoint, CliError> {
    let (servers, chroot) = split_chroot(&access.server);
    let servers = servers.to_owned();
    let top = if chroot.is_empty() {
        path.to_owned()
    } else {
        join(chroot, path)
    };
    access.server = servers;
    let mut server = MirrorEndpoint::open(access, arguments.connect.timeout_s(), &top)?;
    server.reads_types = reports_types(&server.connection)?;
    Ok(server)
}

/// Clients wait for the last passes, so there is no default limit.
pub(super) fn limiter(arguments: &Mirror) -> MirrorRateLimiter {
    MirrorRateLimiter::new(if arguments.typed.contains("rate") {
        arguments.rate
    } else {
        u32::MAX
    })
}

pub(super) fn to_backup(arguments: &Mirror, path: &Path) -> Result<(), CliError> {
    let file = NewBackupFile::create(path, arguments.overwrite)?;
    let mut source = open(
        arguments,
        arguments.source_access()?,
        &arguments.source.path,
    )?;
    if !source.reads_types {
        warn_about_types();
    }
    let mut report = MirrorReport::new(arguments.json);
    report.print(MirrorState::Copying, &format!("reading {}", source.name))?;
    let copy = copy_until_quiet(arguments, &mut source, &mut report)
        .and_then(|copy| copy.finish(&mut source, &arguments.counter));
    let last_seen = Zxid::from(source.connection.last_zxid());
    source.connection.close();
    let (tree, child_sets) = copy?;
    let zxid = tree
        .nodes()
        .flat_map(|(_, node)| [node.stat.czxid, node.stat.mzxid, node.stat.pzxid])
        .fold(last_seen, Zxid::max);
    file.write(&ZkTreeRecords { tree: &tree, zxid }, &child_sets)?;
    report.print(
        MirrorState::Equal,
        &format!(
            "equal: {} nodes as of zxid {zxid}, saved in {}",
            tree.nodes().len(),
            path.display()
        ),
    )
}

/// Makes passes until one finds no change and, without `--once`, no ephemeral node.
fn copy_until_quiet(
    arguments: &Mirror,
    source: &mut MirrorEndpoint,
    report: &mut MirrorReport,
) -> Result<ExactCopy, CliError> {
    let mut copy = ExactCopy::default();
    let mut limiter = limiter(arguments);
    let mut busy_passes = 0;
    let mut is_waiting = false;
    loop {
        let begin = Instant::now();
        let mut timer = ProgressTimer::new();
        let progress = |nodes| {
            if timer.is_due() {
                report.print(MirrorState::Copying, &format!("{nodes} nodes so far"))
            } else {
                Ok(())
            }
        };
        let Pass {
            changes,
            last_changed,
            ephemerals,
        } = match copy.refresh(source, &mut limiter, progress) {
            Err(error) if !arguments.once && is_interruption(&error) => {
                if !std::mem::replace(&mut is_waiting, true) {
                    report.print(
                        MirrorState::Waiting,
                        &format!("waiting for {}: {error}", source.name),
                    )?;
                }
                thread::sleep(RECONNECT_PAUSE);
                continue;
            }
            pass => pass?,
        };
        is_waiting = false;
        let summary = format!(
            "{} nodes, {changes} changed, in {:.1} s",
            copy.node_count(),
            begin.elapsed().as_secs_f64()
        );
        if let Some(ephemeral) = ephemerals.first().filter(|_| !arguments.once) {
            report.print(
                MirrorState::Following,
                &format!("{summary}. To finish, stop the clients; one owns {ephemeral}"),
            )?;
            let every = arguments
                .compare_every
                .map(|seconds| Duration::from_secs(seconds.into()));
            wait_for_deletion(
                source,
                &ephemerals,
                every.unwrap_or(PAUSE_MIN.max(begin.elapsed() * PAUSE_FACTOR)),
            );
            continue;
        }
        if changes == 0 {
            return Ok(copy);
        }
        busy_passes += 1;
        if busy_passes < PASSES {
            report.print(MirrorState::Copying, &summary)?;
        } else if arguments.once {
            let why = format!(
                "{} changed during each of {PASSES} comparisons, such as {last_changed}",
                source.name
            );
            return Err(CliError::Failed(format!(
                "{why}. Nothing was saved; stop its writers and try again"
            )));
        } else {
            report.print(
                MirrorState::Following,
                &format!("{summary}. To finish, stop the clients; one changed {last_changed}"),
            )?;
            thread::sleep(RECONNECT_PAUSE);
        }
    }
}

/// Returns when all `paths` are gone, or after `timeout`. The next pass reports any error.
fn wait_for_deletion(source: &mut MirrorEndpoint, paths: &[String], timeout: Duration) {
    let begin = Instant::now();
    while begin.elapsed() < timeout
        && source
            .stats(paths.iter())
            .is_ok_and(|stats| stats.iter().any(Option::is_some))
    {
        thread::sleep(POLL_INTERVAL);
    }
}
