//! Infers what limited a run's throughput: the generator, the offered rate, the server, the machine's CPUs or the concurrency.

use super::{Report, si, us_text};

/// The server kept up if throughput reached this fraction of the offered rate.
const ANSWERED: f64 = 0.97;
/// CPU utilization above which the machine is saturated.
const BUSY: f64 = 0.9;

impl Report {
    /// Describes the bottleneck, or returns `None` if nothing was measured.
    pub fn limited_by(&self) -> Option<String> {
        let all = self.all.as_ref()?;
        if let Some(why) = self.generator.invalid.first() {
            return Some(format!("the load generator, not by the server: {why}"));
        }
        if let Some(offered) = self.offered_per_s {
            let kept_up = self.unsent == 0 && self.ops_per_s >= ANSWERED * offered;
            return Some(match kept_up {
                true => "the offered rate: the server kept up and may sustain more (see --find-max)".into(),
                false => format!("the server: {} operations per second were offered", si(offered)),
            });
        }
        if let Some(server) = self.server_cpu_percent {
            let (generator, cores) = (self.generator.cpu_percent, self.header.cores);
            if cores > 0 && server + generator > BUSY * 100.0 * cores as f64 {
                return Some(format!(
                    "the {cores} cores of this machine: the server used {server:.0} % and the generator {generator:.0} % of one core"
                ));
            }
        }
        let (under_way, p50) = (self.under_way, us_text(all.p50_us));
        Some(format!("concurrency: {under_way} operations in flight at a p50 latency of {p50} (raise -c or -o for more load)"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{GeneratorStats, LatencySummary, RunEnvironment};
    use super::*;

    #[test]
    fn each_run_reports_one_bottleneck() {
        let run = Report {
            ops_per_s: 900.0,
            all: Some(LatencySummary { p50_us: 2000.0, ..LatencySummary::default() }),
            under_way: 32,
            ..Report::default()
        };
        let says = |report: &Report, text: &str| assert!(report.limited_by().unwrap().contains(text), "{:?}", report.limited_by());
        assert_eq!(Report::default().limited_by(), None);
        says(&run, "32 operations in flight at a p50 latency of 2.00 ms");
        says(&Report { offered_per_s: Some(1000.0), ..run.clone() }, "the server: 1000 operations per second were offered");
        says(&Report { offered_per_s: Some(900.0), ..run.clone() }, "kept up");
        let header = RunEnvironment { cores: 2, ..RunEnvironment::default() };
        let generator = GeneratorStats { cpu_percent: 80.0, ..GeneratorStats::default() };
        says(&Report { server_cpu_percent: Some(110.0), header, generator, ..run.clone() }, "the 2 cores of this machine");
        let generator = GeneratorStats { invalid: vec!["it was late".into()], ..GeneratorStats::default() };
        says(&Report { offered_per_s: Some(900.0), generator, ..run }, "the load generator, not by the server: it was late");
    }
}
