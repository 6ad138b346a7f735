//! Decides whether `import` has read enough servers to have every acknowledged write.
//!
//! No single source tells the size of the old ensemble. `/zookeeper/config` is absent before
//! ZooKeeper 3.5, and can be empty or stale. The given configuration lists the new servers, which
//! are usually the old ones. The larger list counts, unless the user states the number.

use super::source::ImportSource;
use falconer_wire::members::Members;
use std::collections::BTreeSet;

const PASS_ALL: &str = "Pass copies of all servers' data directories: --from DIR1 DIR2 DIR3";

/// What is known about the old ensemble's voters.
pub(super) struct OldVoters {
    /// From `--voters`.
    pub stated: Option<usize>,
    /// From `/zookeeper/config`.
    pub in_data: Option<Members>,
    /// From the configuration file.
    pub configured: Option<Members>,
}

impl OldVoters {
    /// Explains why the servers that were not read may have further writes, if they may. `best` is
    /// the source to be imported.
    pub(super) fn doubt(&self, sources: &[ImportSource], best: &ImportSource) -> Option<String> {
        // An ensemble's epochs start at 1, but a member that has never had a leader is still at 0.
        let is_standalone = |source: &ImportSource| source.epoch() == 0 && !source.is_of_ensemble();
        if self.stated.is_none() && sources.iter().all(is_standalone) {
            return None;
        }
        let lists = || self.in_data.iter().chain(&self.configured);
        let listed = lists().map(voter_count).max();
        let Some(voters) = self.stated.or(listed) else {
            return sources.iter().any(ImportSource::is_of_ensemble).then(|| {
                format!(
                    "cannot tell how many voters the old ensemble had. {PASS_ALL}, and their \
                     number with --voters"
                )
            });
        };

        // With weights or groups, a minority of the servers can be a quorum.
        let is_weighted = lists().any(|members| !members.is_plain());
        let needed = if is_weighted { voters } else { voters / 2 + 1 };
        let read = self.count_read(sources, best);
        if read >= needed {
            return None;
        }
        let mut text = format!(
            "read the files of only {read} of {voters} voters: the others may have additional \
             transactions. {PASS_ALL}"
        );
        if is_weighted {
            text += ". All are needed, because the ensemble has weights or groups";
        }
        if read < sources.len() {
            text += ". An observer, a second copy of a server, or a directory without a \
                     transaction log (dataLogDir) does not count";
        }
        if self.stated.is_none() {
            text += ". If the old ensemble had fewer voters, pass their number with --voters";
        }
        Some(text)
    }

    /// Counts the distinct voters among the sources.
    fn count_read(&self, sources: &[ImportSource], best: &ImportSource) -> usize {
        let is_observer = |source: &ImportSource| {
            let list = self.in_data.as_ref().or(self.configured.as_ref());
            let member = source.server_id().and_then(|id| list?.get(id));
            member.is_some_and(|member| member.observer)
        };
        // A missing log may be the most advanced. For `best`, another warning reports that.
        let is_complete = |source: &ImportSource| source.has_logs() || source.name == best.name;
        let servers: BTreeSet<_> = sources
            .iter()
            .filter(|source| is_complete(source) && !is_observer(source))
            .map(|source| source.server_id().ok_or(source.data_dir()))
            .collect();
        servers.len()
    }
}

fn voter_count(members: &Members) -> usize {
    let servers = members.servers().iter();
    servers.filter(|server| !server.observer).count()
}
