//! Infers what limited a run's throughput: the generator, the offered rate, a server thread, the
//! machine's CPUs, the disk or the concurrency.

use super::{Report, si, us_text};

/// The server kept up if it completed this fraction of the operations that were due.
const COMPLETED: f64 = 0.97;
/// Operations that may be in flight when even a slow run ends.
const IN_FLIGHT: f64 = 2.0;
/// Standard deviations by which Poisson arrivals may fall short of their mean.
const DEVIATIONS: f64 = 4.0;
/// Requests were queued if their response time is this multiple of their service time.
const QUEUED: f64 = 10.0;
/// CPU utilization above which the machine is saturated.
const BUSY: f64 = 0.9;
/// A thread, a disk or a set of CPUs that is busy for this percentage of the time is saturated.
pub(crate) const SATURATED_PERCENT: f64 = 85.0;

impl Report {
    /// Returns whether an open loop completed too few operations for `offered_per_s`. Arrivals are
    /// random, so the measure is the number that were really due, as long as that is plausible.
    pub(crate) fn fell_behind(&self, offered_per_s: f64) -> bool {
        let due = self.all.as_ref().map_or(0, |all| all.ops) as f64;
        let expected = offered_per_s * self.seconds;
        self.ops as f64 + IN_FLIGHT < COMPLETED * due.max(expected - DEVIATIONS * expected.sqrt())
    }

    /// Describes the bottleneck, or returns `None` if nothing was measured.
    pub(crate) fn limited_by(&self) -> Option<String> {
        let all = self.all.as_ref()?;
        if let Some(why) = self.generator.invalid.first() {
            return Some(format!("the load generator, not by the server: {why}"));
        }
        // A replay can lag for most of the run and still catch up by its end.
        if self.replay.is_some()
            && self
                .service
                .as_ref()
                .is_none_or(|service| all.p90_us > QUEUED * service.p90_us)
        {
            let text = "the trace's clients: requests waited for earlier responses (for more load, \
                        raise --copies rather than the speed)";
            return self.saturated().or(Some(text.into()));
        }
        if let Some(offered) = self.offered_per_s {
            if self.unsent == 0 && !self.fell_behind(offered) {
                return Some(
                    "the offered rate: the server kept up and may sustain more (see --find-max)"
                        .into(),
                );
            }
            let offered = format!("{} operations per second were offered", si(offered));
            return Some(self.saturated().map_or_else(
                || format!("the server: {offered}"),
                |resource| format!("{resource}; {offered}"),
            ));
        }
        let under_way = self.under_way;
        let p50 = us_text(all.p50_us);
        let threads = match self.request_threads().first() {
            Some(thread) => format!(
                "the busiest server thread, {}, was at {:.0} %",
                self.thread_label(thread),
                thread.percent()
            ),
            None => "to check the server's threads, give --server-pid".into(),
        };
        let (limit, threads) = if self.server_figures.is_empty() && self.server_log.is_none() {
            (
                "concurrency or the disk",
                "to check the disk and the server's threads, allow mntr or give --metrics".into(),
            )
        } else {
            ("concurrency", threads)
        };
        self.saturated().or_else(|| {
            Some(format!(
                "{limit}: {under_way} operations in flight at a p50 latency of {p50} (raise -c or \
                 -o for more load; {threads})"
            ))
        })
    }

    /// Describes the saturated resource of the server, if there is one.
    fn saturated(&self) -> Option<String> {
        let threads = self.request_threads();
        if let Some(thread) = threads
            .iter()
            .find(|thread| thread.busy_percent >= SATURATED_PERCENT)
        {
            let is_shard = |name: &str| name.starts_with("shard-");
            let has_idle_shard = threads
                .iter()
                .any(|other| is_shard(&other.name) && other.percent() < SATURATED_PERCENT / 2.0);
            let advice = match thread.name.as_str() {
                name if is_shard(name) && has_idle_shard => {
                    " (other shards have time: spread the load over more connections)"
                }
                name if is_shard(name) => " (raise threads.shards if there are free cores)",
                "pipeline" | "apply" => {
                    " (all writes pass through it, so more shards or clients do not help)"
                }
                _ => "",
            };
            return Some(format!(
                "the server's thread {}, which was busy {:.0} % of the time{advice}",
                self.thread_label(thread),
                thread.busy_percent
            ));
        }
        if let Some(server) = self.server_cpu_percent {
            let generator = self.generator.cpu_percent;
            let cores = self.header.cores;
            if cores > 0 && server + generator > BUSY * 100.0 * cores as f64 {
                return Some(format!(
                    "the {cores} cores of this machine: the server used {server:.0} % and the \
                     generator {generator:.0} % of one core"
                ));
            }
        }
        if let Some(thread) = threads
            .first()
            .filter(|thread| thread.percent() >= SATURATED_PERCENT)
        {
            let label = self.thread_label(thread);
            let busy = thread.busy_percent;
            let waiting = thread.waiting_percent;
            return Some(format!(
                "the server's thread {label}, which was busy {busy:.0} % and waited for a core \
                 {waiting:.0} % of the time"
            ));
        }
        let log = self
            .server_log
            .as_ref()
            .filter(|log| log.busy_percent >= SATURATED_PERCENT)?;
        let server = &log.server;
        let percent = log.busy_percent;
        let each = us_text(log.write_us);
        Some(format!(
            "the disk of {server}: log writes of {each} took {percent:.0} % of the time (more \
             operations in flight share each write)"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::server_load::{LogUtilization, ThreadUtilization};
    use super::super::{GeneratorStats, LatencySummary, RunEnvironment, ThreadCpu};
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
                report.limited_by().unwrap().contains(text),
                "{:?}",
                report.limited_by()
            )
        };
        assert_eq!(Report::default().limited_by(), None);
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
            .starts_with("the server's thread apply")
        );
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
