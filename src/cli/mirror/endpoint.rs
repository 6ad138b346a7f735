//! The connection to a mirror's source or target, and the rate limiter.

use super::compare::{ListedNode, MirroredNode};
use crate::access::ClientSettings;
use crate::connection::{ClientConnection, SessionEvent};
use crate::error::CliError;
use crate::path::{below, join};
use crate::subtree::transfer::{NodeParts, read_nodes, stats};
use crate::subtree::walk::{SubtreeWalk, WalkStep};
use falconer_wire::code::Code;
use falconer_wire::record::Stat;
use falconer_wire::request::Request;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The addWatch mode for a persistent recursive watch.
const RECURSIVE: i32 = 1;
/// Longest sleep between checks for a signal.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// Shortest delay that is worth sleeping for.
const SLEEP_MIN: Duration = Duration::from_millis(10);

pub(super) struct MirrorEndpoint {
    /// Server and path, as shown in messages.
    pub name: String,
    pub connection: ClientConnection,
    /// Root of the subtree, without the chroot.
    pub top: String,
    /// True if the server supports persistent recursive watches (ZooKeeper 3.6 and later).
    pub has_recursive_watches: bool,
    /// True if reads identify containers and TTL nodes.
    pub reads_types: bool,
}

impl MirrorEndpoint {
    pub(super) fn open(
        access: ClientSettings,
        timeout_s: u32,
        top: &str,
    ) -> Result<MirrorEndpoint, CliError> {
        let connection = ClientConnection::open(&access, timeout_s)?;
        Ok(MirrorEndpoint {
            name: format!("{}{}", access.server, top),
            connection,
            top: top.into(),
            has_recursive_watches: false,
            reads_types: false,
        })
    }

    /// Checks that the server responds, opening a new session if the old one has expired. Discards
    /// queued events.
    pub(super) fn reconnect(&mut self) -> Result<(), CliError> {
        if self.connection.is_over() {
            self.connection = self.connection.another(None)?;
        }
        self.sync()?;
        while self.connection.next_event(Some(Instant::now())).is_some() {}
        Ok(())
    }

    /// Waits until the server has applied every write that its ensemble has acknowledged.
    pub(super) fn sync(&mut self) -> Result<(), CliError> {
        self.connection
            .call(
                &Request::Sync {
                    path: self.server_path().into(),
                },
                &self.top,
            )
            .map(drop)
    }

    /// Returns the root of the subtree, including the chroot.
    pub(super) fn server_path(&self) -> String {
        self.connection.full_path(&self.top)
    }

    /// Sets a persistent recursive watch on the subtree, if the server supports it.
    pub(super) fn watch(&mut self) -> Result<(), CliError> {
        let watch = Request::AddWatch {
            path: self.server_path().into(),
            mode: RECURSIVE,
        };
        self.has_recursive_watches = self.connection.knows(&watch)?;
        if self.has_recursive_watches {
            self.connection.call(&watch, &self.top).map(drop)
        } else {
            Ok(())
        }
    }

    /// Drains the watch events and returns their relative paths. Waits until `wait_until` for the
    /// first event.
    pub(super) fn changed(&mut self, wait_until: Instant) -> Result<Vec<String>, CliError> {
        let mut changed = Vec::new();
        let mut until = wait_until;
        while let Some(event) = self.connection.next_event(Some(until)) {
            until = Instant::now();
            match event {
                SessionEvent::Watch { path, .. } => {
                    changed.extend(below(&self.top, &path).map(String::from))
                }
                SessionEvent::Expired => return Err(CliError::Expired),
                SessionEvent::Broken => return Err(CliError::Closed),
                SessionEvent::Resumed | SessionEvent::Signal(_) => {}
            }
        }
        Ok(changed)
    }

    pub(super) fn read(
        &mut self,
        paths: &[String],
        with_acl: bool,
    ) -> Result<Vec<Option<MirroredNode>>, CliError> {
        let places: Vec<String> = paths.iter().map(|path| join(&self.top, path)).collect();
        read_nodes(
            &mut self.connection,
            &places.iter().map(String::as_str).collect::<Vec<_>>(),
            NodeParts {
                acl: with_acl,
                is_acl_optional: true,
                types: self.reads_types,
            },
        )
    }

    pub(super) fn stats<'p>(
        &mut self,
        paths: impl Iterator<Item = &'p String>,
    ) -> Result<Vec<Option<Stat>>, CliError> {
        let full_paths: Vec<String> = paths
            .map(|path| self.connection.full_path(&join(&self.top, path)))
            .collect();
        stats(&mut self.connection, &full_paths, self.reads_types)
    }

    /// Returns a walk of the subtree that skips the relative paths in `without`.
    pub(super) fn walk(&self, without: &[String]) -> SubtreeWalk {
        let full_path = |path: &String| self.connection.full_path(&join(&self.top, path));
        SubtreeWalk::from(&self.top).without(without.iter().map(full_path).collect())
    }

    /// Lists the subtree in walk order. If `may_be_missing` is true, a missing root yields an empty
    /// listing instead of an error.
    pub(super) fn list(
        &mut self,
        without: &[String],
        may_be_missing: bool,
    ) -> impl Iterator<Item = Result<ListedNode, CliError>> {
        let mut walk = self.walk(without).with_types(self.reads_types);
        std::iter::from_fn(move || {
            loop {
                return match walk.next(&mut self.connection) {
                    Ok(Some(WalkStep::Left(_))) => continue,
                    Ok(Some(WalkStep::Node(found))) => {
                        below(&self.top, &found.path).map(|path| Ok((path.into(), found.stat)))
                    }
                    Ok(None) => None,
                    Err(error) if may_be_missing && error.is(Code::NO_NODE) => None,
                    Err(error) => Some(Err(error)),
                };
            }
        })
    }
}

/// Limits the number of nodes processed per second, and stops the work between nodes when a signal
/// arrives.
pub(super) struct MirrorRateLimiter {
    per_second: u32,
    since: Instant,
    nodes: usize,
    /// Number of the received signal, or 0.
    pub signal: Arc<AtomicUsize>,
}

impl MirrorRateLimiter {
    pub(super) fn new(per_second: u32) -> MirrorRateLimiter {
        MirrorRateLimiter {
            per_second,
            since: Instant::now(),
            nodes: 0,
            signal: Arc::default(),
        }
    }

    pub(super) fn check(&self) -> Result<(), CliError> {
        match self.signal.load(Ordering::Relaxed) {
            0 => Ok(()),
            signal => Err(CliError::Signal(signal as i32)),
        }
    }

    /// Accounts for `nodes` more nodes and sleeps as long as the rate limit requires.
    pub(super) fn spend(&mut self, nodes: usize) -> Result<(), CliError> {
        self.nodes += nodes;
        loop {
            self.check()?;
            let due = Duration::from_secs_f64(self.nodes as f64 / f64::from(self.per_second));
            match due.checked_sub(self.since.elapsed()) {
                Some(early) if early >= SLEEP_MIN => std::thread::sleep(early.min(SLEEP_MAX)),
                _ => break,
            }
        }
        // Unused budget does not carry over to the next second.
        if self.since.elapsed() > Duration::from_secs(1) {
            self.since = Instant::now();
            self.nodes = 0;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limiter_delays_work_and_stops_at_a_signal() {
        let mut limiter = MirrorRateLimiter::new(1000);
        let begin = Instant::now();
        for _ in 0..30 {
            limiter.spend(10).unwrap();
        }
        assert!(begin.elapsed() >= Duration::from_millis(300) - SLEEP_MIN);
        limiter.signal.store(15, Ordering::Relaxed);
        assert_eq!(
            limiter.spend(1).unwrap_err().to_string(),
            "stopped by signal 15"
        );
    }
}
