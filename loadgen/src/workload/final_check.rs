//! The read-only final check: every key has its acknowledged version and data, every created node
//! exists, and no deleted node remains. Each session starts with a sync, so that a lagging server
//! catches up first.

use super::{ConnectionHandle, KeyEntry, Ledger, OwnEntry, Workload};
use crate::content::{Content, NodePaths, SizeDistribution};
use crate::operation::{OpTiming, Reply};
use crate::stats::{Op, Violation, ViolationKind};
use falconer_wire::code::Code;
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::record::Stat;
use falconer_wire::request::Request;

/// The request that a response belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FinalCheckRequest {
    Sync,
    /// Index into the ledger's keys.
    Key(usize),
    Own {
        entry: usize,
        sequence: u32,
    },
    /// Checks a directory's number of children.
    Children(usize),
}

/// Verifies one worker's part of the ledger.
pub(crate) struct FinalCheck {
    paths: NodePaths,
    content: Content,
    keys: Vec<KeyEntry>,
    own: Vec<OwnEntry>,
    children: Vec<(String, i64, i64)>,
    next_key: usize,
    next_own: (usize, u32),
    next_children: usize,
    path: String,
}

impl FinalCheck {
    pub(crate) fn new(paths: NodePaths, sizes: SizeDistribution, ledger: Ledger) -> FinalCheck {
        let first = ledger.own.first().map_or(0, |entry| entry.sequences.start);
        FinalCheck {
            paths,
            content: Content::new(sizes),
            keys: ledger.keys,
            own: ledger.own,
            children: ledger
                .children
                .into_iter()
                .map(|(path, (min, max))| (path, min, max))
                .collect(),
            next_key: 0,
            next_own: (0, first),
            next_children: 0,
            path: String::new(),
        }
    }

    fn next(&mut self) -> Option<FinalCheckRequest> {
        if self.next_key < self.keys.len() {
            self.next_key += 1;
            return Some(FinalCheckRequest::Key(self.next_key - 1));
        }
        while let Some(own) = self.own.get(self.next_own.0) {
            let (entry, sequence) = self.next_own;
            if sequence < own.sequences.end {
                self.next_own.1 += 1;
                return Some(FinalCheckRequest::Own { entry, sequence });
            }
            self.next_own = (
                entry + 1,
                self.own.get(entry + 1).map_or(0, |own| own.sequences.start),
            );
        }
        self.next_children += 1;
        (self.next_children <= self.children.len())
            .then(|| FinalCheckRequest::Children(self.next_children - 1))
    }

    fn write_path(&mut self, target: FinalCheckRequest) {
        match target {
            FinalCheckRequest::Sync => self.path.clone_from(&self.paths.root),
            FinalCheckRequest::Key(at) => self.paths.key(&mut self.path, self.keys[at].key),
            FinalCheckRequest::Own { entry, sequence } => {
                self.paths
                    .own(&mut self.path, self.own[entry].number, sequence)
            }
            FinalCheckRequest::Children(at) => self.path.clone_from(&self.children[at].0),
        }
    }

    fn check(
        &mut self,
        target: FinalCheckRequest,
        err: Code,
        body: &[u8],
    ) -> Result<(), Violation> {
        let lost = |text: String| {
            Err(Violation::new(
                ViolationKind::LostWrite,
                format!("final check: {text}"),
            ))
        };
        self.write_path(target);
        let path = &self.path;
        let malformed = |_: Malformed| Violation::malformed(format!("final check: {path}"));
        let mut reader = JuteReader::new(body);
        match target {
            FinalCheckRequest::Sync => Ok(()),
            FinalCheckRequest::Key(at) => {
                let data = reader.buffer().map_err(malformed)?;
                let stat = Stat::decode(&mut reader).map_err(malformed)?;
                self.check_key(self.keys[at], data.unwrap_or(&[]), &stat)
            }
            FinalCheckRequest::Own { entry, sequence } => {
                let own = &self.own[entry];
                match err {
                    Code::NO_NODE if own.uncertain.contains(&sequence) => Ok(()),
                    Code::NO_NODE => lost(format!("{path} was created but is missing")),
                    _ => {
                        let data = reader.buffer().map_err(malformed)?.unwrap_or(&[]);
                        if self.content.matches(own.number ^ sequence, 0, data) {
                            Ok(())
                        } else {
                            lost(format!("{path} does not have the data it was created with"))
                        }
                    }
                }
            }
            FinalCheckRequest::Children(at) => {
                let got = Stat::decode(&mut reader).map_err(malformed)?.num_children;
                let (_, min, max) = self.children[at];
                match i64::from(got) {
                    got if got < min => lost(format!(
                        "{path} has {got} children, at least {min} were acknowledged"
                    )),
                    got if got > max => {
                        let text = format!(
                            "final check: {path} has {got} children, at most {max} should be left"
                        );
                        Err(Violation::new(ViolationKind::LeftBehind, text))
                    }
                    _ => Ok(()),
                }
            }
        }
    }

    fn check_key(&self, entry: KeyEntry, data: &[u8], stat: &Stat) -> Result<(), Violation> {
        let KeyEntry {
            key,
            version_min,
            version_max,
            label,
        } = entry;
        if !(version_min..=version_max).contains(&stat.version) {
            let expected = if version_min == version_max {
                version_min.to_string()
            } else {
                format!("{version_min} to {version_max}")
            };
            let text = format!(
                "final check: key {key} has version {}, expected {expected}",
                stat.version
            );
            return Err(Violation::new(ViolationKind::LostWrite, text));
        }
        // After a connection loss, the last write applied may not be the last one sent.
        let written = if version_min == version_max {
            label
        } else {
            let possible = stat.version..=label;
            self.content
                .version_of(key, data, possible)
                .unwrap_or(label)
        };
        if self.content.matches(key, written, data) {
            Ok(())
        } else {
            let text = format!(
                "final check: key {key}: the data of version {} is not what was written",
                stat.version
            );
            Err(Violation::new(ViolationKind::LostWrite, text))
        }
    }
}

impl Workload for FinalCheck {
    type Sent = FinalCheckRequest;

    fn opened(&mut self, handle: &mut ConnectionHandle<'_, FinalCheckRequest>) {
        let timing = OpTiming::at(handle.now_ns);
        *handle.running += 1;
        handle.send(
            &Request::Sync {
                path: self.paths.root.as_str().into(),
            },
            FinalCheckRequest::Sync,
            timing,
        );
    }

    fn issue(
        &mut self,
        handle: &mut ConnectionHandle<'_, FinalCheckRequest>,
        timing: OpTiming,
    ) -> bool {
        let Some(target) = self.next() else {
            return false;
        };
        self.write_path(target);
        let path = self.path.as_str().into();
        match target {
            FinalCheckRequest::Children(_) => {
                handle.send(&Request::Exists { path, watch: false }, target, timing)
            }
            _ => handle.send(&Request::GetData { path, watch: false }, target, timing),
        }
        true
    }

    fn reply(
        &mut self,
        handle: &mut ConnectionHandle<'_, FinalCheckRequest>,
        reply: &Reply<'_, FinalCheckRequest>,
    ) {
        let target = reply.context;
        let err = reply.err;
        self.write_path(target);
        let result = match (target, err) {
            (FinalCheckRequest::Key(_) | FinalCheckRequest::Children(_), Code::NO_NODE) => {
                Err(Violation::new(
                    ViolationKind::LostWrite,
                    format!("final check: {} is missing", self.path),
                ))
            }
            (FinalCheckRequest::Own { .. }, Code::NO_NODE) | (_, Code::OK) => {
                self.check(target, err, reply.body)
            }
            _ => Err(handle.bad_code(&format!("final check: {}", self.path), err)),
        };
        handle.ended(
            if target == FinalCheckRequest::Sync {
                Op::Sync
            } else {
                Op::Get
            },
            reply.timing,
            result,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::Directories;

    #[test]
    fn a_short_value_may_remain_after_a_write_that_was_lost_with_its_connection() {
        let paths = NodePaths {
            root: "/r".into(),
            directories: Directories::Even(10),
            names: SizeDistribution::Fixed(0),
        };
        let sizes = SizeDistribution::Between([0, 162]);
        let check = FinalCheck::new(paths, sizes, Ledger::default());
        let entry = KeyEntry {
            key: 507,
            version_min: 0,
            version_max: 1,
            label: 1,
        };
        let mut data = Vec::new();
        check.content.write(entry.key, 0, &mut data);
        assert_eq!(Content::version_in(&data), None);

        assert!(check.check_key(entry, &data, &Stat::default()).is_ok());
        data.push(0);
        assert!(check.check_key(entry, &data, &Stat::default()).is_err());
    }
}
