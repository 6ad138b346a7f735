//! The load of each server thread and of the log during a run, computed from the servers' own
//! metrics, so that it works across hosts.

use super::Report;
use crate::stage::serves_requests;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The start and end value of each metric of one endpoint.
type MetricPairs = BTreeMap<String, (f64, f64)>;

/// The load of one thread, in percent of the run.
#[derive(Clone, Serialize, Deserialize, Debug, Default, PartialEq)]
pub(crate) struct ThreadUtilization {
    pub server: String,
    pub name: String,
    /// Excludes polling for work.
    pub busy_percent: f64,
    /// Time in which the thread had work but no CPU.
    pub waiting_percent: f64,
}

impl ThreadUtilization {
    pub(crate) fn percent(&self) -> f64 {
        (self.busy_percent + self.waiting_percent).min(100.0)
    }
}

/// The share of the run in which a server was writing its log.
#[derive(Clone, Serialize, Deserialize, Debug, Default, PartialEq)]
pub(crate) struct LogUtilization {
    pub server: String,
    pub busy_percent: f64,
    pub write_us: f64,
}

/// Returns the growth of the first of these metrics that exists. Names differ between `mntr` and
/// `/metrics`.
fn growth(metrics: &MetricPairs, names: [&str; 2]) -> Option<f64> {
    names
        .into_iter()
        .find_map(|name| metrics.get(name))
        .map(|(start, end)| end - start)
        .filter(|growth| *growth >= 0.0)
}

fn address_of(endpoint: &str) -> String {
    endpoint.trim_end_matches("/metrics").into()
}

fn elapsed_ms(metrics: &MetricPairs) -> Option<f64> {
    growth(metrics, ["zk_uptime", "uptime"]).filter(|ms| *ms > 0.0)
}

/// Returns the threads of all endpoints, busiest first.
pub(crate) fn threads(endpoints: &BTreeMap<String, MetricPairs>) -> Vec<ThreadUtilization> {
    let mut all = Vec::new();
    for (server, metrics) in endpoints {
        let in_mntr = metrics.keys().filter_map(|key| {
            key.strip_prefix("zk_falconer_thread_")?
                .strip_suffix("_thread_busy_us")
        });
        let in_page = metrics.keys().filter_map(|key| {
            key.strip_prefix("falconer_thread_busy_us{thread=\"")?
                .strip_suffix("\"}")
        });
        all.extend(in_mntr.chain(in_page).filter_map(|name| {
            let percent = |metric| {
                let names = [
                    format!("zk_falconer_thread_{name}_{metric}"),
                    format!("falconer_{metric}{{thread=\"{name}\"}}"),
                ];
                Some(
                    (growth(metrics, [&names[0], &names[1]])? / elapsed_ms(metrics)? / 10.0)
                        .min(100.0),
                )
            };
            let busy_percent = percent("thread_busy_us")?;
            let waiting_percent = percent("thread_cpu_wait_us")?;
            Some(ThreadUtilization {
                server: address_of(server),
                name: name.into(),
                busy_percent,
                waiting_percent,
            })
        }));
    }
    all.sort_by(|a, b| b.percent().total_cmp(&a.percent()));
    all
}

/// Returns the busiest log. ZooKeeper has the same metrics.
pub(crate) fn busiest_log<'a>(
    endpoints: impl IntoIterator<Item = (&'a String, &'a MetricPairs)>,
) -> Option<LogUtilization> {
    let log = |(server, metrics): (&String, &MetricPairs)| {
        let busy_ms = growth(metrics, ["zk_sum_fsynctime", "fsynctime_sum"])?;
        let writes = growth(metrics, ["zk_cnt_fsynctime", "fsynctime_count"])
            .filter(|writes| *writes > 0.0)?;
        let busy_percent = (100.0 * busy_ms / elapsed_ms(metrics)?).min(100.0);
        Some(LogUtilization {
            server: address_of(server),
            busy_percent,
            write_us: 1000.0 * busy_ms / writes,
        })
    };
    endpoints
        .into_iter()
        .filter_map(log)
        .max_by(|a, b| a.busy_percent.total_cmp(&b.busy_percent))
}

impl Report {
    /// Returns the threads that requests wait for, busiest first. Without the server's metrics,
    /// they come from `--server-pid`.
    pub(crate) fn request_threads(&self) -> Vec<ThreadUtilization> {
        if !self.server_utilization.is_empty() {
            return self.server_utilization.clone();
        }
        let is_falconer = self
            .server_threads
            .iter()
            .any(|thread| serves_requests(&thread.name));
        let threads = self
            .server_threads
            .iter()
            .filter(|thread| !is_falconer || serves_requests(&thread.name));
        threads
            .map(|thread| ThreadUtilization {
                name: thread.name.clone(),
                busy_percent: thread.cpu_percent,
                ..Default::default()
            })
            .collect()
    }

    /// Describes the busiest threads and the log: the leader's, if one server led at both ends of
    /// the run.
    pub(super) fn utilization_text(&self, threads_max: usize) -> String {
        let mut threads = self.request_threads();
        let mut log = self.server_log.clone();
        // Only a leader reports its followers.
        let names = ["zk_synced_followers", "synced_followers"];
        let leads = |metrics: &MetricPairs| names.iter().any(|name| metrics.contains_key(*name));
        let leader = self.server_figures.iter().find(|(_, all)| leads(all));
        if let Some((endpoint, _)) = leader {
            threads.retain(|thread| thread.server == address_of(endpoint));
            log = busiest_log(leader);
        }
        let label = |thread: &ThreadUtilization| match leader {
            Some(_) => thread.name.clone(),
            None => self.thread_label(thread),
        };
        let load = |thread| format!("{} {:.0} %", label(thread), thread.percent());
        let mut loads: Vec<String> = threads.iter().take(threads_max).map(load).collect();
        loads.extend(log.map(|log| format!("log writes {:.0} %", log.busy_percent)));
        match leader.filter(|_| !loads.is_empty()) {
            Some((endpoint, _)) => format!("leader {}: {}", address_of(endpoint), loads.join(", ")),
            None => loads.join(", "),
        }
    }

    /// Names a thread, and its server if several were measured.
    pub(crate) fn thread_label(&self, thread: &ThreadUtilization) -> String {
        let servers: BTreeSet<&String> = self
            .server_utilization
            .iter()
            .map(|thread| &thread.server)
            .collect();
        if servers.len() > 1 {
            format!("{} of {}", thread.name, thread.server)
        } else {
            thread.name.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_metric_formats_give_the_load_of_threads_and_log() {
        let pairs = |all: &[(&str, f64)]| {
            all.iter()
                .map(|(name, growth)| (name.to_string(), (500.0, 500.0 + growth)))
                .collect()
        };
        let mntr = [
            ("zk_uptime", 2000.0),
            ("zk_falconer_thread_shard-3_thread_busy_us", 1e6),
            ("zk_falconer_thread_shard-3_thread_cpu_wait_us", 2e5),
        ];
        let page = [
            ("uptime", 1000.0),
            ("falconer_thread_busy_us{thread=\"apply\"}", 9e5),
            ("falconer_thread_cpu_wait_us{thread=\"apply\"}", 0.0),
            ("fsynctime_sum", 800.0),
            ("fsynctime_count", 400.0),
        ];
        let restarted = [("zk_uptime", -400.0), mntr[1], mntr[2]];
        let endpoints = BTreeMap::from([
            ("a".into(), pairs(&mntr)),
            ("b".into(), pairs(&page)),
            ("c".into(), pairs(&restarted)),
        ]);
        let report = Report {
            server_utilization: threads(&endpoints),
            ..Report::default()
        };
        let loads: Vec<_> = report
            .request_threads()
            .iter()
            .map(|thread| (report.thread_label(thread), thread.percent()))
            .collect();
        assert_eq!(
            loads,
            [
                ("apply of b".to_string(), 90.0),
                ("shard-3 of a".to_string(), 60.0)
            ]
        );
        assert_eq!(
            busiest_log(&endpoints),
            Some(LogUtilization {
                server: "b".into(),
                busy_percent: 80.0,
                write_us: 2000.0
            })
        );
    }
}
