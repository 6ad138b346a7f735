//! The finding for slow writes, which names the disk, the thread or the link that they wait for.

use super::list::FindingList;
use super::surveyed::SurveyedServer;
use crate::severity::Severity;
use crate::status::ServerStatus;
use crate::write_path::SlowWrites;
use falconer_core::timing::WriteStage;

/// A write can wait for two log writes on the leader and two on a follower, so a step explains the
/// latency if this many of them add up to it.
const STEPS_PER_WRITE: u64 = 4;

type Member<'a> = (&'a SurveyedServer, &'a ServerStatus);

impl FindingList {
    pub(super) fn slow_writes(&mut self, servers: &[SurveyedServer]) {
        let members: Vec<Member<'_>> = servers
            .iter()
            .filter_map(|seen| Some((seen, seen.status.as_ref()?)))
            .collect();
        let slow = members
            .iter()
            .filter_map(|member| Some((*member, member.1.symptoms.write_path.slow.as_ref()?)));
        // What delays the leader's clients delays all others too.
        let Some((victim, slow)) =
            slow.max_by_key(|((_, status), slow)| (status.leads(), slow.median_ms))
        else {
            return;
        };
        // A follower alone cannot tell a slow leader from a slow link.
        let is_standalone = victim.1.membership.is_empty();
        let leader = members.iter().find(|(_, status)| status.leads());
        let Some(leader) = is_standalone.then_some(&victim).or(leader) else {
            return;
        };

        let (cause, advice) = cause(slow, victim, *leader, &members);
        let what = format!(
            "Writes on {} are slow: the median takes {} ms, because {cause}.",
            victim.0.name(),
            slow.median_ms
        );
        self.add(Severity::Warning, what, advice);
    }
}

fn cause(
    slow: &SlowWrites,
    victim: Member<'_>,
    leader: Member<'_>,
    members: &[Member<'_>],
) -> (String, &'static str) {
    let explains = |step_ms: u64| step_ms.saturating_mul(STEPS_PER_WRITE) >= slow.median_ms;
    let waits_in = |stage: WriteStage| slow.stage == stage.name();
    let is_local = [WriteStage::Log, WriteStage::Apply, WriteStage::Send]
        .into_iter()
        .any(waits_in);
    let waits_for_quorum = !is_local && explains(leader.1.symptoms.write_path.quorum_wait_ms);

    let mut suspects = vec![victim];
    if !is_local {
        suspects.push(leader);
    }
    if waits_for_quorum {
        let is_voter = |id| leader.1.learner(id).is_some_and(|learner| learner.is_voter);
        suspects.extend(members.iter().filter(|(_, status)| is_voter(status.id)));
    }

    // A thread that waits for a CPU notices late that a log write has ended, so its disk looks slow.
    let has_cpu = |(_, status): &&Member<'_>| {
        let saturated = status.symptoms.write_path.saturated_thread.as_ref();
        saturated.is_none_or(|thread| !thread.lacks_cpu)
    };
    let slow_disk = suspects
        .iter()
        .filter(has_cpu)
        .map(|(seen, status)| (seen, &status.symptoms.write_path))
        .max_by_key(|(_, path)| path.log_write_ms)
        .filter(|(_, path)| explains(path.log_write_ms) || waits_in(WriteStage::Log));
    if let Some((seen, path)) = slow_disk {
        let ms = path.log_write_ms;
        let cause = format!("the disk of {} takes {ms} ms for a log write", seen.name());
        if path.was_beside_snapshot {
            return (cause + " while a snapshot is written", SNAPSHOT_ADVICE);
        }
        return (
            cause,
            "Measure that disk with `falconer doctor`, and put the log on a dedicated device.",
        );
    }

    let saturated = suspects.iter().find_map(|(seen, status)| {
        Some((
            seen.name(),
            status.symptoms.write_path.saturated_thread.as_ref()?,
        ))
    });
    match saturated {
        Some((name, thread)) if thread.lacks_cpu => (
            format!("thread {} of {name} waits for a CPU", thread.name),
            "Move other work off that machine, or raise the server's CPU limit.",
        ),
        Some((name, thread)) => (
            format!("thread {} of {name} is saturated", thread.name),
            "`falconer top` shows the source of the load.",
        ),
        None if waits_for_quorum => (
            "the links between the leader and its followers are slow".into(),
            LINK_ADVICE,
        ),
        None if !is_local && victim.1.id != leader.1.id => (
            format!("its link to the leader, server {}, is slow", leader.1.id),
            LINK_ADVICE,
        ),
        None => (
            format!("they pile up in the stage `{}`", slow.stage),
            "Clients send more than the server can write. `falconer top` shows which.",
        ),
    }
}

const LINK_ADVICE: &str = "Check the bandwidth, latency and packet loss between these servers. \
                           `falconer top` shows the clients that write the most bytes.";

pub(super) const SNAPSHOT_ADVICE: &str = "Put the log on another device than the snapshots \
    (`data.log_dir`), and measure the disk with `falconer doctor`.";
