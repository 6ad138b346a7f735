//! Verifies the responses to a mix against the known state.

use super::ConnectionHandle;
use super::mix::{CreatedNode, Mix, MixSent};
use super::watch_tracker::WatchRequest;
use crate::operation::Reply;
use crate::spec::KeyDistribution;
use crate::stats::{Violation, ViolationKind};
use falconer_wire::code::Code;
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::record::Stat;
use falconer_wire::request::opcode;
use falconer_wire::response::Response;

type Checked = Result<(), Violation>;

impl Mix {
    /// Checks a response against its request and the known state.
    pub(super) fn check(
        &mut self,
        handle: &mut ConnectionHandle<'_, MixSent>,
        reply: &Reply<'_, MixSent>,
    ) -> Checked {
        let sent = reply.context;
        if let MixSent::CreateSequential = sent {
            self.own[handle.index].in_flight -= 1;
        }
        match (sent, reply.err) {
            (MixSent::Watch(request), _) => {
                return self.check_watch(handle, &reply.with_context(request));
            }
            (_, Code::OK) => {}
            (
                MixSent::GetCreated {
                    must_exist: false, ..
                },
                Code::NO_NODE,
            ) => return Ok(()),
            (MixSent::Delete { sequence }, Code::NO_NODE)
                if self.own[handle.index].uncertain.remove(&sequence) =>
            {
                return Ok(());
            }
            (_, code) => return Err(handle.bad_code(&format!("{sent:?}"), code)),
        }
        let mut reader = JuteReader::new(reply.body);
        let malformed = |_: Malformed| Violation::malformed(format!("{sent:?}"));
        match sent {
            MixSent::Watch(_) => unreachable!("checked above"),
            MixSent::Get { key, floor } => {
                let data = reader.buffer().map_err(malformed)?.unwrap_or(&[]);
                let stat = Stat::decode(&mut reader).map_err(malformed)?;
                self.check_read(key, floor, Some(data), &stat)?;
                self.check_event_order(handle.index, key, &stat)?;
            }
            MixSent::GetCreated {
                number, sequence, ..
            } => {
                let data = reader.buffer().map_err(malformed)?.unwrap_or(&[]);
                let stat = Stat::decode(&mut reader).map_err(malformed)?;
                if stat.version != 0 || !self.content.matches(number ^ sequence, 0, data) {
                    let text = format!(
                        "node {sequence} of connection {number}: the data is not what was written"
                    );
                    return Err(Violation::new(ViolationKind::Data, text));
                }
            }
            MixSent::Exists { key, floor } => {
                let stat = Stat::decode(&mut reader).map_err(malformed)?;
                self.check_read(key, floor, None, &stat)?;
                self.check_event_order(handle.index, key, &stat)?;
            }
            MixSent::List { dir } => self
                .check_list(dir, &mut reader)
                .unwrap_or_else(|bad| Err(malformed(bad)))?,
            MixSent::Sync => drop(reader.required().map_err(malformed)?),
            MixSent::Set { key, label } => {
                let stat = Stat::decode(&mut reader).map_err(malformed)?;
                self.check_set(key, label, &stat)?;
                self.check_event_order(handle.index, key, &stat)?;
            }
            MixSent::Create { sequence } => {
                let number = self.plan.numbers.start + handle.index as u32;
                self.plan.paths.own(&mut self.path, number, sequence);
                self.check_path(&reader.required().map_err(malformed)?)?;
                if matches!(self.plan.pick, KeyDistribution::Latest(_)) {
                    self.created.push(CreatedNode {
                        number,
                        sequence,
                        zxid: handle.session.ticket().last_zxid,
                    });
                }
            }
            MixSent::CreateSequential => {
                self.check_sequential(handle.index, &reader.required().map_err(malformed)?)?
            }
            MixSent::Delete { .. } | MixSent::DeleteSequential { .. } => {}
            MixSent::MultiSet { .. }
            | MixSent::MultiCreate { .. }
            | MixSent::MultiDelete { .. }
            | MixSent::MultiGet { .. } => {
                let response = Response::decode(opcode::MULTI, &mut reader).map_err(malformed)?;
                self.check_multi(handle, sent, &response)?;
            }
        }
        if reader.rest().is_empty() {
            Ok(())
        } else {
            Err(malformed(Malformed))
        }
    }

    fn check_event_order(&mut self, index: usize, key: u32, stat: &Stat) -> Checked {
        self.tracker
            .shown(index, (key - self.plan.keys.start) as usize, stat.version)
    }

    /// Checks the response to a watch request.
    fn check_watch(
        &mut self,
        handle: &mut ConnectionHandle<'_, MixSent>,
        reply: &Reply<'_, WatchRequest>,
    ) -> Checked {
        let shown = self.tracker.on_reply(handle, reply, MixSent::Watch)?;
        if let WatchRequest::Set(slot) | WatchRequest::Read(slot) = reply.context
            && let Some((data, stat)) = shown
            && let Some(offset) = self.tracker.watch(handle.index, slot).key()
        {
            return self.check_read(self.plan.keys.start + offset as u32, 0, data, &stat);
        }
        Ok(())
    }

    fn check_path(&self, got: &str) -> Checked {
        if got == self.path {
            Ok(())
        } else {
            Err(Violation::new(
                ViolationKind::Path,
                format!("created {got:?} instead of {:?}", self.path),
            ))
        }
    }

    fn check_read(&mut self, key: u32, floor: i32, data: Option<&[u8]>, stat: &Stat) -> Checked {
        let known = self.keys[(key - self.plan.keys.start) as usize];
        let got = stat.version;
        let newest = known.sent - known.skew;
        if got < floor {
            let text = format!(
                "key {key}: stale read: version {got}, but version {floor} was already known"
            );
            return Err(Violation::new(ViolationKind::StaleRead, text));
        }
        if got > newest {
            let text = format!("key {key}: version {got}, but only {newest} was ever written");
            return Err(Violation::new(ViolationKind::FromTheFuture, text));
        }
        let lost = known.skew + known.uncertain;
        let label = match data {
            // After a lost set, the label in the data is ahead of the version.
            Some(data) if lost > 0 => self
                .content
                .version_of(key, data, got..=got + lost)
                .unwrap_or(got),
            _ => got,
        };
        let right = match data {
            Some(data) => {
                (0..=lost).contains(&(label - got)) && self.content.matches(key, label, data)
            }
            None => lost > 0 || stat.data_length as usize == self.content.size(key, label),
        };
        if !right || data.is_some_and(|data| stat.data_length as usize != data.len()) {
            let bytes = data.map_or(stat.data_length as usize, <[u8]>::len);
            let expected = self.content.size(key, label);
            let text = format!(
                "key {key}: the data of version {got} is not what was written ({bytes} bytes, {expected} expected)"
            );
            return Err(Violation::new(ViolationKind::Data, text));
        }
        self.record_version(key, stat)
    }

    fn check_set(&mut self, key: u32, label: i32, stat: &Stat) -> Checked {
        let known = &mut self.keys[(key - self.plan.keys.start) as usize];
        let last = label - known.skew;
        let first = label - known.skew - known.uncertain;
        if !(first..=last).contains(&stat.version) {
            let text = format!(
                "key {key}: set produced version {} instead of {last}: a write was lost or duplicated",
                stat.version
            );
            return Err(Violation::new(ViolationKind::Version, text));
        }
        known.skew = label - stat.version;
        known.uncertain = 0;
        let got = stat.data_length as usize;
        let expected = self.content.size(key, label);
        if got != expected {
            let text = format!(
                "key {key}: version {} is {got} bytes long, {expected} were written",
                stat.version
            );
            return Err(Violation::new(ViolationKind::Data, text));
        }
        self.record_version(key, stat)
    }

    /// Records a key's version. A newer version must have a higher mzxid, and the same version the
    /// same mzxid.
    fn record_version(&mut self, key: u32, stat: &Stat) -> Checked {
        let known = &mut self.keys[(key - self.plan.keys.start) as usize];
        let right = match stat.version.cmp(&known.seen) {
            _ if known.mzxid == 0 => true,
            std::cmp::Ordering::Less => stat.mzxid < known.mzxid,
            std::cmp::Ordering::Equal => stat.mzxid == known.mzxid,
            std::cmp::Ordering::Greater => stat.mzxid > known.mzxid,
        };
        if !right {
            let version = stat.version;
            let mzxid = stat.mzxid;
            let text = format!(
                "key {key}: version {version} with mzxid {mzxid:#x}, but version {} had {:#x}",
                known.seen, known.mzxid
            );
            return Err(Violation::new(ViolationKind::Mzxid, text));
        }
        if stat.version >= known.seen {
            known.seen = stat.version;
            known.mzxid = stat.mzxid;
        }
        Ok(())
    }

    /// Checks that the directory's children are exactly its keys, by count and by the sum of their
    /// numbers.
    fn check_list(&self, dir: u32, reader: &mut JuteReader<'_>) -> Result<Checked, Malformed> {
        let keys = self.plan.paths.directories.keys(dir, self.plan.keys_total);
        let expected = keys.len();
        let count = reader.vector(4)?.unwrap_or(0);
        let mut sum = 0;
        for _ in 0..count {
            let name = reader.utf8()?;
            sum += name
                .get(1..)
                .and_then(|digits| digits.parse::<u64>().ok())
                .unwrap_or(0);
        }
        let stat = Stat::decode(reader)?;
        let expected_sum: u64 = keys.map(u64::from).sum();
        let right =
            count == expected && stat.num_children == expected as i32 && sum == expected_sum;
        Ok(if right {
            Ok(())
        } else {
            let text = format!(
                "directory {dir}: {count} names, numChildren {}, {expected} keys were created",
                stat.num_children
            );
            Err(Violation::new(ViolationKind::List, text))
        })
    }

    /// Checks that a connection's sequence numbers increase. The final check verifies uniqueness
    /// across connections.
    fn check_sequential(&mut self, index: usize, path: &str) -> Checked {
        self.plan.paths.line(&mut self.path, 0);
        let name = path
            .strip_prefix(self.path.as_str())
            .and_then(|rest| rest.strip_prefix("/s-"));
        let Some(counter) = name
            .filter(|name| name.len() == 10)
            .and_then(|name| name.parse::<u32>().ok())
        else {
            return Err(Violation::new(
                ViolationKind::Path,
                format!("created {path:?}, expected {}/s- and ten digits", self.path),
            ));
        };
        let own = &mut self.own[index];
        let before = own.last_counter.replace(counter);
        own.counters.push_back(counter);
        self.given.push(counter);
        match before {
            Some(before) if before >= counter => {
                let text = format!("sequence number {counter} was assigned after {before}");
                Err(Violation::new(ViolationKind::Sequence, text))
            }
            _ => Ok(()),
        }
    }

    fn check_multi(
        &mut self,
        handle: &mut ConnectionHandle<'_, MixSent>,
        sent: MixSent,
        response: &Response<'_>,
    ) -> Checked {
        let Response::Multi(results) = response else {
            unreachable!("decoded as a multi")
        };
        let (MixSent::MultiSet { count, .. }
        | MixSent::MultiCreate { count, .. }
        | MixSent::MultiDelete { count, .. }
        | MixSent::MultiGet { count, .. }) = sent
        else {
            unreachable!("only multis come here")
        };
        if results.len() != count as usize {
            let text = format!("{sent:?}: {} results for {count} operations", results.len());
            return Err(Violation::new(ViolationKind::List, text));
        }
        for (at, result) in results.iter().enumerate() {
            let at = at as u32;
            let response = match &result.result {
                Ok(response) => response,
                Err(code) => {
                    return Err(handle.bad_code(&format!("{sent:?}, operation {at}"), *code));
                }
            };
            match (sent, response) {
                (MixSent::MultiSet { first, .. }, Response::Stat(stat)) => {
                    let offset = self.owned_offset(handle.index, first + at);
                    self.check_part(offset, stat)?;
                }
                (MixSent::MultiCreate { sequence, .. }, Response::Path(path)) => {
                    let number = self.plan.numbers.start + handle.index as u32;
                    self.plan.paths.own(&mut self.path, number, sequence + at);
                    self.check_path(path)?;
                }
                (MixSent::MultiDelete { .. }, Response::Done) => {}
                (MixSent::MultiGet { first, .. }, Response::Data(data, stat)) => {
                    self.check_read(
                        self.plan.keys.start + first + at,
                        0,
                        Some(data.unwrap_or(&[])),
                        stat,
                    )?;
                }
                _ => {
                    return Err(Violation::new(
                        ViolationKind::Malformed,
                        format!("{sent:?}: unexpected result type"),
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks a set within a multi. Later sets may be in flight, so only the version's bounds are
    /// known.
    fn check_part(&mut self, offset: usize, stat: &Stat) -> Checked {
        let known = self.keys[offset];
        let key = self.plan.keys.start + offset as u32;
        let newest = known.sent - known.skew;
        if stat.version <= 0 || stat.version > newest {
            let text = format!(
                "key {key}: set produced version {}, but only {newest} were sent",
                stat.version
            );
            return Err(Violation::new(ViolationKind::Version, text));
        }
        self.record_version(key, stat)
    }
}

#[cfg(test)]
#[path = "mix_tests.rs"]
mod tests;
