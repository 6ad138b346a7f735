//! The one rule that infers what limited a run's throughput. Every command that names a limit asks
//! it.
//!
//! A cause precedes its symptoms: other work starves the generator, a slow generator leaves the
//! server idle, and a thread without a core makes log writes look slow.

use super::server_load::ThreadUtilization;
use super::{LatencySummary, Report, si, us_text};
use crate::stage::Stage;
use crate::stats::Op;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The server kept up if it completed this fraction of the operations that were due.
const COMPLETED: f64 = 0.97;
/// Operations that may be in flight when even a slow run ends.
const IN_FLIGHT: f64 = 2.0;
/// Standard deviations by which Poisson arrivals may fall short of their mean.
const DEVIATIONS: f64 = 4.0;
/// Requests were queued if their response time is this multiple of their service time.
const QUEUED: f64 = 10.0;
/// An open loop that uses this fraction of its allowed operations on average often has none left.
const WINDOW_FULL: f64 = 0.5;
/// CPU utilization above which the machine is saturated.
const BUSY: f64 = 0.9;
/// A thread, a disk or a set of CPUs that is busy for this percentage of the time is saturated.
const SATURATED_PERCENT: f64 = 85.0;
/// A thread that has work but no core for this percentage of the time is starved.
const STARVED_PERCENT: f64 = 25.0;

/// A thread with this load would be saturated before a faster disk gained half.
const NEARLY_SATURATED_PERCENT: f64 = 67.0;
/// A request waits for at most two log writes. A latency of this many is mostly spent elsewhere.
const LOG_WRITES_MAX: f64 = 4.0;

/// The kinds of bottleneck.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Limit {
    OtherWork,
    Generator,
    OfferedRate,
    TraceClients,
    /// A shard, while another one has time.
    OneShard,
    Shards,
    Sequencer,
    /// The first shard's thread, where it also runs the sequencer.
    SharedSequencer,
    Apply,
    /// A thread of another kind of server.
    Thread,
    Cores,
    Disk,
    Concurrency,
    /// A condition of `--find-max` failed before anything was saturated.
    Conditions,
    /// The figures do not show which part of the server.
    Unknown,
}

impl Limit {
    /// Returns a name for a table.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Limit::OtherWork => "other work on the machine",
            Limit::Generator => "the load generator",
            Limit::OfferedRate => "the offered rate",
            Limit::TraceClients => "the trace's clients",
            Limit::OneShard => "one busy shard",
            Limit::Shards => "the shards",
            Limit::Sequencer => "the sequencer",
            Limit::SharedSequencer => "the sequencer's shared thread",
            Limit::Apply => "the apply stage",
            Limit::Thread => "a server thread",
            Limit::Cores => "too few cores",
            Limit::Disk => "the disk",
            Limit::Concurrency => "too few requests in flight",
            Limit::Conditions => "the conditions",
            Limit::Unknown => "unknown",
        }
    }
}

/// What limited a run. Displays as the words after "limited by".
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Bottleneck {
    pub kind: Limit,
    /// The resource, and the figures that show it.
    pub cause: String,
    /// What to do about it; may be empty.
    pub advice: String,
}

impl Bottleneck {
    pub(crate) fn new(kind: Limit, cause: impl Into<String>, advice: &str) -> Bottleneck {
        Bottleneck {
            kind,
            cause: cause.into(),
            advice: advice.into(),
        }
    }
}

impl fmt::Display for Bottleneck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.advice.as_str() {
            "" => f.write_str(&self.cause),
            advice => write!(f, "{} ({advice})", self.cause),
        }
    }
}

impl Report {
    /// Returns whether an open loop completed too few operations for `offered_per_s`. Arrivals are
    /// random, so the measure is the number that were really due, as long as that is plausible.
    pub(crate) fn fell_behind(&self, offered_per_s: f64) -> bool {
        let timed = self.all.as_ref().map_or(0, |all| all.ops);
        let due = (timed - self.count_of(Op::Notify)) as f64;
        let expected = if self.has_tasks {
            0.0
        } else {
            offered_per_s * self.seconds
        };
        self.ops as f64 + IN_FLIGHT < COMPLETED * due.max(expected - DEVIATIONS * expected.sqrt())
    }

    /// Returns the bottleneck, or `None` if nothing was measured. For `--find-max`, it is that of
    /// the lowest rate that failed.
    pub(crate) fn limited_by(&self) -> Option<Bottleneck> {
        let all = self.all.as_ref()?;
        if !self.curve.is_empty() {
            return self.curve_bottleneck.clone();
        }
        if !self.generator.invalid.is_empty() {
            return self.exhausted();
        }

        // A replay can lag for most of the run and still catch up by its end.
        if self.replay.is_some()
            && self
                .service
                .as_ref()
                .is_none_or(|service| all.p90_us > QUEUED * service.p90_us)
        {
            return self.exhausted().or(Some(Bottleneck::new(
                Limit::TraceClients,
                "the trace's clients: requests waited for earlier responses",
                "for more load, raise --copies rather than the speed",
            )));
        }

        let Some(offered) = self.offered_per_s else {
            return self.exhausted().or_else(|| self.concurrency());
        };
        if self.unsent == 0 && !self.fell_behind(offered) {
            return Some(Bottleneck::new(
                Limit::OfferedRate,
                "the offered rate: the server kept up and may sustain more",
                "see --find-max",
            ));
        }
        let offered = format!("{} operations per second were offered", si(offered));
        Some(match self.exhausted().or_else(|| self.full_window()) {
            Some(found) => Bottleneck {
                cause: format!("{}; {offered}", found.cause),
                ..found
            },
            None => Bottleneck::new(Limit::Unknown, format!("the server: {offered}"), ""),
        })
    }

    /// Returns the bottleneck of a run of `--find-max` that failed for the reason `why`.
    pub(crate) fn failed_by(&self, why: &str) -> Bottleneck {
        self.exhausted()
            .or_else(|| self.full_window())
            .unwrap_or_else(|| {
                let cause = format!("the conditions, before anything was saturated: {why}");
                Bottleneck::new(Limit::Conditions, cause, &self.busiest_thread())
            })
    }

    /// Returns the resource that had no time left, if there is one.
    fn exhausted(&self) -> Option<Bottleneck> {
        let threads = self.request_threads();
        self.other_work()
            .or_else(|| self.slow_generator())
            .or_else(|| self.saturated_thread(&threads))
            .or_else(|| self.saturated_cores())
            .or_else(|| self.waiting_thread(&threads))
            .or_else(|| self.saturated_log(&threads))
    }

    /// Other work is the limit only if a thread of the run went without a core. A busy neighbour on
    /// another core does no harm.
    pub(super) fn other_work(&self) -> Option<Bottleneck> {
        let stolen = self.host.as_ref()?.stolen_percent;
        if stolen >= STARVED_PERCENT {
            return Some(Bottleneck::new(
                Limit::OtherWork,
                format!(
                    "other work on this machine's host: the hypervisor withheld a core \
                     {stolen:.0} % of the time"
                ),
                "use a machine with dedicated cores",
            ));
        }

        let local_threads = self.server_utilization.iter().filter(|_| self.is_local());
        let waits = local_threads.map(|thread| {
            let label = format!("the server's thread {}", self.thread_label(thread));
            (label, thread.waiting_percent)
        });
        let generator = self.generator.thread_waiting_percent;
        let (thread, waiting) = waits
            .chain([("a generator thread".into(), generator)])
            .max_by(|a, b| a.1.total_cmp(&b.1))?;
        let other = self.other_work_percent()?;
        // With less, the threads of the run mostly waited for each other.
        if waiting < STARVED_PERCENT || other < STARVED_PERCENT.max(waiting / 2.0) {
            return None;
        }

        let advice = if self.is_local() && self.server_cpu_percent.is_none() {
            "use an idle machine; without --server-pid, the server's background threads count as \
             other work"
        } else {
            "stop that work, or use an idle machine"
        };
        let cause = format!(
            "other work on this machine, which used {other:.0} % of one core: {thread} waited for \
             a core {waiting:.0} % of the time"
        );
        Some(Bottleneck::new(Limit::OtherWork, cause, advice))
    }

    pub(super) fn slow_generator(&self) -> Option<Bottleneck> {
        let why = self.generator.invalid.first()?;
        // Each reason ends with its remedy in parentheses.
        let (why, advice) = why
            .strip_suffix(')')
            .and_then(|why| why.rsplit_once(" ("))
            .unwrap_or((why, ""));
        let cause = format!("the load generator, not by the server: {why}");
        Some(Bottleneck::new(Limit::Generator, cause, advice))
    }

    fn saturated_thread(&self, threads: &[ThreadUtilization]) -> Option<Bottleneck> {
        let thread = threads
            .iter()
            .filter(|thread| thread.busy_percent >= SATURATED_PERCENT)
            .max_by(|a, b| a.busy_percent.total_cmp(&b.busy_percent))?;
        Some(self.thread_as_limit(thread, threads))
    }

    /// Returns a thread that always had work, but spent part of that time without a core.
    fn waiting_thread(&self, threads: &[ThreadUtilization]) -> Option<Bottleneck> {
        let thread = threads
            .first()
            .filter(|thread| thread.percent() >= SATURATED_PERCENT)?;
        // Some waiting is normal, and a core of its own would gain the thread little.
        if thread.waiting_percent < STARVED_PERCENT {
            return Some(self.thread_as_limit(thread, threads));
        }

        let advice = "give each thread a core that nothing else uses";
        Some(Bottleneck::new(
            Limit::Cores,
            self.thread_text(thread, ""),
            advice,
        ))
    }

    fn thread_text(&self, thread: &ThreadUtilization, role: &str) -> String {
        let waiting = if thread.busy_percent < SATURATED_PERCENT {
            format!(" and waited for a core {:.0} %", thread.waiting_percent)
        } else {
            String::new()
        };
        format!(
            "the server's thread {}{role}, which was busy {:.0} %{waiting} of the time",
            self.thread_label(thread),
            thread.busy_percent
        )
    }

    /// Names the stage of a saturated thread, which is one of `threads`.
    fn thread_as_limit(
        &self,
        thread: &ThreadUtilization,
        threads: &[ThreadUtilization],
    ) -> Bottleneck {
        let stage = |thread: &ThreadUtilization| Stage::of(&thread.name);
        let siblings = || threads.iter().filter(|other| other.server == thread.server);
        let has_idle_shard = siblings().any(|other| {
            stage(other) == Stage::Shards && other.percent() < SATURATED_PERCENT / 2.0
        });
        let count = |kind: &Option<LatencySummary>| kind.as_ref().map_or(0, |all| all.ops);
        let is_also_sequencer = thread.name == "shard-0"
            && count(&self.write) > count(&self.read)
            && siblings().all(|other| stage(other) != Stage::Pipeline);

        let serial = "all writes pass through it, so more shards or clients do not help; use \
                      faster cores, and 8 or more of them";
        let (kind, role, advice) = match stage(thread) {
            Stage::Shards if is_also_sequencer => (
                Limit::SharedSequencer,
                ", a shard and the sequencer",
                "give the server 4 cores or more, so that the sequencer has its own",
            ),
            Stage::Shards if has_idle_shard => (
                Limit::OneShard,
                "",
                "other shards have time: spread the load over more connections",
            ),
            Stage::Shards => (
                Limit::Shards,
                "",
                "give the server more cores, or raise threads.shards if some are free",
            ),
            Stage::Pipeline => (Limit::Sequencer, ", the sequencer", serial),
            Stage::Apply => (Limit::Apply, "", serial),
            Stage::Background => (Limit::Thread, "", ""),
        };
        Bottleneck::new(kind, self.thread_text(thread, role), advice)
    }

    fn saturated_cores(&self) -> Option<Bottleneck> {
        let server = self.server_cpu_percent?;
        let generator = self.generator.cpu_percent;
        let cores = self.header.cores;
        if cores > 0 && server + generator > BUSY * 100.0 * cores as f64 {
            let cause = format!(
                "the {cores} cores of this machine: the server used {server:.0} % and the \
                 generator {generator:.0} % of one core"
            );
            let advice = "use more cores, or run the generator on another host";
            return Some(Bottleneck::new(Limit::Cores, cause, advice));
        }

        let own = self.host.as_ref()?.server_cpus?;
        (server >= SATURATED_PERCENT * own as f64).then(|| {
            let cause =
                format!("the server's cores: it may use {own}, and used {server:.0} % of one core");
            Bottleneck::new(Limit::Cores, cause, "give the server more cores")
        })
    }

    fn saturated_log(&self, threads: &[ThreadUtilization]) -> Option<Bottleneck> {
        let log = self
            .server_log
            .as_ref()
            .filter(|log| log.busy_percent >= SATURATED_PERCENT)?;

        // Group commit keeps even a fast disk busy, since each write starts when the last one ends.
        let latency = self.service.as_ref().or(self.all.as_ref())?;
        if let Some(thread) = threads.first()
            && thread.busy_percent >= NEARLY_SATURATED_PERCENT
            && latency.p50_us > LOG_WRITES_MAX * log.write_us
        {
            return Some(self.thread_as_limit(thread, threads));
        }

        let cause = format!(
            "the disk of {}: log writes of {} took {:.0} % of the time",
            log.server,
            us_text(log.write_us),
            log.busy_percent
        );
        let advice = "use a disk with a faster fsync; more operations in flight share each write";
        Some(Bottleneck::new(Limit::Disk, cause, advice))
    }

    /// Returns the concurrency if it held an open loop back. By Little's law, the mean number of
    /// operations in flight is their rate times their service time.
    fn full_window(&self) -> Option<Bottleneck> {
        let in_flight = self.ops_per_s * self.service.as_ref()?.mean_us / 1e6;
        // An overloaded server also fills the window, and only its figures tell the two apart.
        let is_full =
            self.has_server_figures() && in_flight >= WINDOW_FULL * f64::from(self.under_way);
        self.concurrency().filter(|_| is_full)
    }

    fn concurrency(&self) -> Option<Bottleneck> {
        let p50 = us_text(self.service.as_ref().or(self.all.as_ref())?.p50_us);
        let (kind, name) = if self.has_server_figures() {
            (Limit::Concurrency, "concurrency")
        } else {
            (Limit::Unknown, "concurrency or the disk")
        };
        let cause = format!(
            "{name}: {} operations in flight at a p50 latency of {p50}",
            self.under_way
        );
        let advice = format!("raise -c or -o for more load; {}", self.busiest_thread());
        Some(Bottleneck::new(kind, cause, &advice))
    }

    fn has_server_figures(&self) -> bool {
        !self.server_figures.is_empty() || self.server_log.is_some()
    }

    /// Describes the busiest thread, or how to make it visible.
    fn busiest_thread(&self) -> String {
        if !self.has_server_figures() {
            return "to check the disk and the server's threads, allow mntr or give --metrics"
                .into();
        }
        match self.request_threads().first() {
            Some(thread) => format!(
                "the busiest server thread, {}, was at {:.0} %",
                self.thread_label(thread),
                thread.percent()
            ),
            None => "to check the server's threads, give --server-pid".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::host_load::HostLoad;
    use super::super::server_load::LogUtilization;
    use super::super::{GeneratorStats, RunEnvironment, ThreadCpu};
    use super::*;

    #[test]
    fn each_run_reports_one_bottleneck() {
        let run = Report {
            ops: 9000,
            seconds: 10.0,
            all: Some(LatencySummary {
                p50_us: 2000.0,
                ..LatencySummary::default()
            }),
            under_way: 32,
            ..Report::default()
        };
        let says = |report: &Report, text: &str| {
            assert!(
                report.limited_by().unwrap().to_string().contains(text),
                "{:?}",
                report.limited_by()
            )
        };
        assert!(Report::default().limited_by().is_none());
        says(
            &run,
            "concurrency or the disk: 32 operations in flight at a p50 latency of 2.00 ms",
        );
        says(
            &Report {
                offered_per_s: Some(1000.0),
                ..run.clone()
            },
            "the server: 1000 operations per second were offered",
        );
        says(
            &Report {
                offered_per_s: Some(900.0),
                ..run.clone()
            },
            "kept up",
        );
        let header = RunEnvironment {
            cores: 2,
            ..RunEnvironment::default()
        };
        let generator = GeneratorStats {
            cpu_percent: 80.0,
            ..GeneratorStats::default()
        };
        says(
            &Report {
                server_cpu_percent: Some(110.0),
                header,
                generator,
                ..run.clone()
            },
            "the 2 cores of this machine",
        );
        let generator = GeneratorStats {
            invalid: vec!["it was late".into()],
            ..GeneratorStats::default()
        };
        says(
            &Report {
                offered_per_s: Some(900.0),
                generator,
                ..run
            },
            "the load generator, not by the server: it was late",
        );
    }

    #[test]
    fn a_saturated_thread_or_disk_is_named_on_a_mostly_idle_machine() {
        let header = RunEnvironment {
            cores: 64,
            ..RunEnvironment::default()
        };
        let run = Report {
            all: Some(LatencySummary::default()),
            header,
            server_cpu_percent: Some(130.0),
            ..Report::default()
        };
        let limit = |loads: [f64; 3], log_percent| {
            let thread = |(name, busy_percent): (&str, f64)| ThreadUtilization {
                name: name.into(),
                busy_percent,
                ..Default::default()
            };
            let server_utilization = ["pipeline", "shard-0", "shard-1"]
                .into_iter()
                .zip(loads)
                .map(thread)
                .collect();
            let server_log = Some(LogUtilization {
                busy_percent: log_percent,
                ..Default::default()
            });
            Report {
                server_utilization,
                server_log,
                ..run.clone()
            }
            .limited_by()
            .unwrap()
            .to_string()
        };
        assert!(limit([99.0, 20.0, 20.0], 95.0).starts_with("the server's thread pipeline"));
        assert!(
            limit([1.0, 2.0, 99.0], 0.0)
                .contains("shard-1, which was busy 99 % of the time (other shards have time")
        );
        assert!(limit([20.0, 10.0, 10.0], 95.0).starts_with("the disk"));
        assert!(limit([20.0, 10.0, 10.0], 40.0).starts_with("concurrency"));
        let thread = |(name, cpu_percent): (&str, f64)| ThreadCpu {
            name: name.into(),
            cpu_percent,
            ..ThreadCpu::default()
        };
        let server_threads = [("snapshots", 100.0), ("apply", 97.0)].map(thread).to_vec();
        assert!(
            Report {
                server_threads,
                ..run
            }
            .limited_by()
            .unwrap()
            .to_string()
            .starts_with("the server's thread apply")
        );
    }

    /// A closed loop of writes on an otherwise idle machine with 8 cores. Each thread has a name, and
    /// the percentages in which it ran and waited.
    fn local_run(threads: &[(&str, f64, f64)], log_percent: f64) -> Report {
        let thread =
            |&(name, busy_percent, waiting_percent): &(&str, f64, f64)| ThreadUtilization {
                server: "a".into(),
                name: name.into(),
                busy_percent,
                waiting_percent,
            };
        let server: f64 = threads.iter().map(|thread| thread.1).sum();
        let writes = Some(LatencySummary {
            ops: 1000,
            ..LatencySummary::default()
        });
        Report {
            ops: 1000,
            seconds: 1.0,
            ops_per_s: 1000.0,
            under_way: 4,
            all: writes.clone(),
            write: writes,
            header: RunEnvironment {
                servers: vec!["127.0.0.1:2181".into()],
                cores: 8,
                ..RunEnvironment::default()
            },
            host: Some(HostLoad {
                busy_percent: server,
                stolen_percent: 0.0,
                server_cpus: Some(8),
            }),
            server_cpu_percent: Some(server),
            server_utilization: threads.iter().map(thread).collect(),
            server_log: Some(LogUtilization {
                busy_percent: log_percent,
                ..LogUtilization::default()
            }),
            ..Report::default()
        }
    }

    fn kind(report: &Report) -> Limit {
        report.limited_by().unwrap().kind
    }

    #[test]
    fn a_bottleneck_has_one_name_in_a_closed_loop_an_open_loop_and_a_search() {
        let run = |[first, second, pipeline]: [f64; 3], log_percent| {
            let threads = [
                ("shard-0", first, 0.0),
                ("shard-1", second, 0.0),
                ("pipeline", pipeline, 0.0),
            ];
            local_run(&threads, log_percent)
        };
        let mut slow_generator = run([30.0; 3], 90.0);
        slow_generator.generator.invalid = vec!["it ran 99 % (raise -t)".into()];
        let mut busy_host = slow_generator.clone();
        busy_host.generator.thread_waiting_percent = 60.0;
        busy_host.host.as_mut().unwrap().busy_percent = 800.0;

        for (closed, expected) in [
            (run([5.0; 3], 97.0), Limit::Disk),
            (run([99.0, 3.0, 30.0], 90.0), Limit::OneShard),
            (run([99.0, 80.0, 30.0], 90.0), Limit::Shards),
            (run([86.0, 50.0, 99.0], 90.0), Limit::Sequencer),
            (run([20.0; 3], 50.0), Limit::Concurrency),
            (slow_generator, Limit::Generator),
            (busy_host, Limit::OtherWork),
        ] {
            let open = Report {
                offered_per_s: Some(5000.0),
                service: Some(LatencySummary {
                    mean_us: 4000.0,
                    ..LatencySummary::default()
                }),
                ..closed.clone()
            };
            let kinds = [kind(&closed), kind(&open), open.failed_by("p99").kind];
            assert_eq!(kinds, [expected; 3]);
        }
        assert_eq!(
            run([20.0; 3], 50.0).failed_by("p99").kind,
            Limit::Conditions
        );
    }

    #[test]
    fn other_work_is_named_only_if_it_takes_a_core_from_the_run() {
        let run = |waiting, other| {
            let mut report = local_run(&[("shard-1", 40.0, waiting)], 0.0);
            report.host.as_mut().unwrap().busy_percent += other;
            report
        };
        assert_eq!(kind(&run(55.0, 60.0)), Limit::OtherWork);
        assert_eq!(kind(&run(1.0, 400.0)), Limit::Concurrency);
        assert_eq!(kind(&run(55.0, 5.0)), Limit::Cores);

        let briefly_delayed = local_run(&[("shard-1", 78.0, 20.0)], 0.0);
        assert_eq!(kind(&briefly_delayed), Limit::Shards);

        let mut without_pid = run(55.0, 60.0);
        without_pid.server_cpu_percent = None;
        assert_eq!(kind(&without_pid), Limit::OtherWork);

        let mut remote = without_pid.clone();
        remote.header.servers = vec!["192.0.2.1:2181".into()];
        assert_eq!(kind(&remote), Limit::Cores);

        // The load of a local server without figures must not pass for other work.
        let mut opaque = without_pid;
        opaque.server_utilization.clear();
        opaque.generator.thread_waiting_percent = 50.0;
        assert_eq!(kind(&opaque), Limit::Concurrency);

        let mut throttled = run(0.0, 0.0);
        throttled.host.as_mut().unwrap().stolen_percent = 40.0;
        assert_eq!(kind(&throttled), Limit::OtherWork);
    }

    #[test]
    fn a_shard_that_runs_the_sequencer_is_not_taken_for_an_uneven_load() {
        let mut run = local_run(&[("shard-0", 99.0, 0.0), ("shard-1", 20.0, 0.0)], 90.0);
        assert_eq!(kind(&run), Limit::SharedSequencer);

        run.read = run.write.take();
        assert_eq!(kind(&run), Limit::OneShard);

        run.server_utilization[1].server = "b".into();
        assert_eq!(kind(&run), Limit::Shards);
    }

    #[test]
    fn a_busy_log_is_not_blamed_for_time_in_the_queue_of_a_busy_thread() {
        let run = |busy_percent, write_us| {
            let mut run = local_run(&[("pipeline", busy_percent, 0.0)], 100.0);
            run.all.as_mut().unwrap().p50_us = 20_000.0;
            run.server_log.as_mut().unwrap().write_us = write_us;
            kind(&run)
        };
        assert_eq!(run(80.0, 1000.0), Limit::Sequencer);
        assert_eq!(run(80.0, 10_000.0), Limit::Disk);
        assert_eq!(run(20.0, 1000.0), Limit::Disk);
    }

    #[test]
    fn a_server_that_fills_its_share_of_the_machine_lacks_cores() {
        let mut run = local_run(&[("shard-0", 45.0, 20.0), ("pipeline", 50.0, 20.0)], 90.0);
        assert_eq!(kind(&run), Limit::Disk);

        run.host.as_mut().unwrap().server_cpus = Some(1);
        assert_eq!(kind(&run), Limit::Cores);
    }

    #[test]
    fn random_arrivals_are_not_blamed_on_the_server() {
        let run = |due, ops| Report {
            ops,
            seconds: 2.0,
            all: Some(LatencySummary {
                ops: due,
                ..Default::default()
            }),
            ..Report::default()
        };
        assert_eq!(
            [(170, 169), (230, 200), (50, 50)].map(|(due, ops)| run(due, ops).fell_behind(100.0)),
            [false, true, true]
        );
    }
}
