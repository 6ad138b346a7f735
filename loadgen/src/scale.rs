//! `scale`: measures throughput and CPU time per stage for several shard counts, names the limit,
//! and projects to larger machines.
//!
//! The projection assumes a core for every thread. A serial stage keeps its measured cost per
//! operation. Each of `n` shards costs `divided / n + repeated`, because shards share the requests
//! but each of them reads every commit.

use crate::args::{LoadArgs, ScaleArgs};
use crate::knob::Settings;
use crate::local::{LocalBench, bench_load};
use crate::output::{print, print_line};
use crate::plan::PlanError;
use crate::progress::ProgressDisplay;
use crate::report::{Report, SATURATED_PERCENT, ThreadCpu, one_line, si, us_text};
use crate::stage::{STAGES, Stage};
use falconer_host::table::markdown_table;
use std::sync::atomic::AtomicBool;

const PROJECTED_SHARDS: [u32; 5] = [4, 8, 16, 32, 64];
/// The threads of the pipeline and of the apply stage.
const SERIAL_THREADS: u32 = 2;

/// The median run with one number of shards.
struct Point {
    shards: u32,
    report: Report,
}

impl Point {
    fn stage_us(&self, stage: Stage) -> f64 {
        let threads = self
            .report
            .server_threads
            .iter()
            .filter(|thread| Stage::of(&thread.name, self.shards) == stage);
        threads.fold(0.0, |sum, thread| sum + thread.cpu_us_per_op)
    }

    /// Returns the stage of the busiest thread that requests pass through, and its load in percent.
    fn busiest(&self) -> (Stage, f64) {
        let mut threads = self
            .report
            .server_threads
            .iter()
            .map(|thread| (Stage::of(&thread.name, self.shards), thread.cpu_percent));
        threads
            .find(|(stage, _)| *stage != Stage::Background)
            .unwrap_or((Stage::Shards, 0.0))
    }

    fn limit(&self, cpus: usize) -> &'static str {
        let (stage, percent) = self.busiest();
        if !self.report.generator.invalid.is_empty() {
            "the load generator"
        } else if percent >= SATURATED_PERCENT {
            stage.name()
        } else if self.report.server_cpu_percent.unwrap_or(0.0) >= SATURATED_PERCENT * cpus as f64 {
            "the server's CPUs"
        } else {
            "the disk or the number of requests in flight"
        }
    }

    fn row(&self, cpus: usize) -> Vec<String> {
        let mark = if (self.shards + SERIAL_THREADS) as usize > cpus {
            "*"
        } else {
            ""
        };
        let p99 = self
            .report
            .all
            .as_ref()
            .map_or("-".into(), |all| us_text(all.p99_us));
        let (stage, percent) = self.busiest();
        let mut row = vec![
            format!("{}{mark}", self.shards),
            si(self.report.ops_per_s),
            p99,
        ];
        row.extend(STAGES.map(|(stage, _)| format!("{:.2}", self.stage_us(stage))));
        row.extend([
            format!("{} {percent:.0} %", stage.name()),
            self.limit(cpus).into(),
        ]);
        row
    }
}

/// CPU time per operation in microseconds, fitted to the measurements.
struct CostModel {
    divided_us: f64,
    repeated_us: f64,
    /// The most expensive serial stage with the most shards.
    serial: (Stage, f64),
}

impl CostModel {
    /// Fits a line to the shards' total cost by least squares. Needs two different shard counts, in
    /// ascending order.
    fn fit(points: &[Point]) -> Option<CostModel> {
        let [_, .., last] = points else { return None };
        let costs: Vec<(f64, f64)> = points
            .iter()
            .map(|point| (f64::from(point.shards), point.stage_us(Stage::Shards)))
            .collect();
        let mean = |term: &dyn Fn(f64, f64) -> f64| {
            costs.iter().map(|(n, us)| term(*n, *us)).sum::<f64>() / costs.len() as f64
        };
        let mean_n = mean(&|n, _| n);
        let mean_us = mean(&|_, us| us);
        let slope =
            mean(&|n, us| (n - mean_n) * (us - mean_us)) / mean(&|n, _| (n - mean_n).powi(2));
        // Noise must not make either part negative.
        let repeated_us = slope.clamp(0.0, mean_us / mean_n);
        let serial = [Stage::Pipeline, Stage::Apply].map(|stage| (stage, last.stage_us(stage)));
        let serial = if serial[1].1 > serial[0].1 {
            serial[1]
        } else {
            serial[0]
        };
        Some(CostModel {
            divided_us: mean_us - repeated_us * mean_n,
            repeated_us,
            serial,
        })
    }

    /// Returns the stage that saturates first, and the operations per second at that point.
    fn project(&self, shards: u32) -> (Stage, f64) {
        let shard_us = self.divided_us / f64::from(shards) + self.repeated_us;
        let (stage, us) = if shard_us > self.serial.1 {
            (Stage::Shards, shard_us)
        } else {
            self.serial
        };
        (stage, 1e6 / us)
    }
}

fn tables(points: &[Point], cpus: usize) -> String {
    let header = [
        "shards",
        "ops/s",
        "p99",
        "shards, us/op",
        "pipeline",
        "apply",
        "background",
        "busiest thread",
        "limited by",
    ];
    let rows: Vec<Vec<String>> = [header.map(String::from).to_vec()]
        .into_iter()
        .chain(points.iter().map(|point| point.row(cpus)))
        .collect();
    let mut text = format!("Measured:\n\n{}", markdown_table(&rows));
    let beyond: Vec<u32> = PROJECTED_SHARDS
        .into_iter()
        .filter(|shards| (shards + SERIAL_THREADS) as usize > cpus)
        .collect();
    if let Some(model) = CostModel::fit(points).filter(|_| !beyond.is_empty()) {
        let mut rows = vec![
            ["shards", "cores", "projected ops/s", "projected limit"]
                .map(String::from)
                .to_vec(),
        ];
        for shards in beyond {
            let (stage, rate) = model.project(shards);
            rows.push(vec![
                shards.to_string(),
                (shards + SERIAL_THREADS).to_string(),
                si(rate),
                stage.name().into(),
            ]);
        }
        text += &format!("\nProjection, not measured:\n\n{}", markdown_table(&rows));
    }
    text
}

/// Returns powers of two up to the most shards that have a CPU each, and that number. A projection
/// needs at least 1, 2 and 4.
fn default_shards(cpus: usize) -> Vec<u32> {
    let most = (cpus as u32).saturating_sub(SERIAL_THREADS).clamp(4, 256);
    (0..)
        .map(|power| 1 << power)
        .take_while(|count| *count < most)
        .chain([most])
        .collect()
}

fn settings(shards: u32) -> Settings {
    let pairs: [(&str, toml::Value); 3] = [
        ("threads.shards", shards.into()),
        ("threads.pipeline", "dedicated".into()),
        ("tuning.apply", "dedicated".into()),
    ];
    pairs
        .into_iter()
        .map(|(key, value)| (key.into(), value))
        .collect()
}

/// Replaces the threads of a report by those of the server that limits an ensemble, from that
/// server's own metrics.
fn keep_busiest_server(report: &mut Report) -> Result<(), PlanError> {
    let busiest = report
        .server_utilization
        .iter()
        .max_by(|a, b| a.busy_percent.total_cmp(&b.busy_percent));
    let busiest = busiest.ok_or_else(|| {
        PlanError::Refused(
            "the servers report no load per thread; allow mntr or give --metrics".into(),
        )
    })?;
    let threads = report
        .server_utilization
        .iter()
        .filter(|thread| thread.server == busiest.server)
        .map(|thread| ThreadCpu {
            name: thread.name.clone(),
            cpu_us_per_op: thread.busy_percent * 1e4 / report.ops_per_s,
            cpu_percent: thread.busy_percent,
        });
    report.server_threads = threads.collect();
    report
        .server_threads
        .sort_by(|a, b| b.cpu_percent.total_cmp(&a.cpu_percent));
    report.server_cpu_percent = Some(
        report
            .server_threads
            .iter()
            .map(|thread| thread.cpu_percent)
            .sum(),
    );
    Ok(())
}

/// Runs the command and prints its report.
pub(crate) fn scale(options: &ScaleArgs, interrupted: &AtomicBool) -> Result<(), PlanError> {
    let (load, workloads) = bench_load("scale", &options.local, &options.load, &options.workloads)?;
    // A run on its own servers has no need to delete its nodes.
    let load = LoadArgs {
        keep: options.local.restart.is_none(),
        ..load
    };
    let bench = LocalBench::new(&options.local, load.threads, interrupted);
    let mut live = ProgressDisplay::new(true);
    let mut counts = if options.shards.is_empty() {
        default_shards(bench.cpus)
    } else {
        options.shards.clone()
    };
    counts.sort_unstable();
    counts.dedup();
    for (number, workload) in workloads.iter().enumerate() {
        let mut runs = vec![Vec::new(); counts.len()];
        live.with_bar(
            "runs",
            u64::from(options.rounds) * counts.len() as u64,
            |live| {
                for (at, shards) in (0..options.rounds).flat_map(|_| counts.iter().enumerate()) {
                    let mut report =
                        bench.run(&bench.start(&settings(*shards))?, workload, &load, None)?;
                    if report.ops == 0 {
                        return Err(PlanError::Refused(format!(
                            "the workload {} completed no operations",
                            workload.0
                        )));
                    }
                    if bench.is_ensemble() {
                        keep_busiest_server(&mut report)?;
                    }
                    live.note(&format!("shards {shards}, {}", one_line(&report)));
                    live.advance(1);
                    runs[at].push(report);
                }
                Ok(())
            },
        )?;
        let points: Vec<Point> = counts
            .iter()
            .zip(runs)
            .map(|(shards, runs)| Point {
                shards: *shards,
                report: Report::median(runs),
            })
            .collect();
        if number == 0 {
            print_line(format_args!(
                "{}\nRounds: {}. Each row is the run with the median throughput.",
                bench.describe(&points[0].report),
                options.rounds
            ));
        }
        let (name, spec) = workload;
        let shape = if spec.trace.is_some() {
            format!(", --copies {}", load.copies)
        } else {
            format!(" x {} outstanding, {}", spec.outstanding, spec.size)
        };
        print_line(format_args!(
            "\n## {name}: {} connections{shape}\n",
            spec.connections
        ));
        print(tables(&points, bench.cpus));
        if let Some(trace) = &workload.1.trace {
            print_line(format_args!("\nThe trace has {}.", trace.header));
        }
    }
    if bench.is_ensemble() {
        print_line(
            "\nCPU times are those of the busiest server per operation of the ensemble. Its \
             metrics omit background threads.",
        );
    }
    print_line(
        "\n* marks more threads than the server has CPUs. Such a row shows what the stages cost, \
         not what more cores gain.",
    );
    print_line(
        "A projection assumes a core for every thread, the measured CPU time per operation, and no \
         limit in the disk or the network.",
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::ThreadCpu;

    /// A run at 100,000 operations per second. The shards divide 4 us, and each repeats 0.1 us. The
    /// pipeline takes 0.5 us.
    fn point(shards: u32) -> Point {
        let thread = |name: String, us: f64| ThreadCpu {
            name,
            cpu_us_per_op: us,
            cpu_percent: us * 10.0,
        };
        let mut threads = vec![thread("snapshots".into(), 9.0)];
        threads.extend(
            (0..shards).map(|core| thread(format!("shard-{core}"), 4.0 / f64::from(shards) + 0.1)),
        );
        threads.extend([thread("pipeline".into(), 0.5), thread("apply".into(), 0.3)]);
        Point {
            shards,
            report: Report {
                ops_per_s: 1e5,
                server_threads: threads,
                server_cpu_percent: Some(140.0),
                ..Report::default()
            },
        }
    }

    #[test]
    fn the_projection_ends_at_the_most_expensive_serial_stage() {
        let model = CostModel::fit(&[point(1), point(2), point(4)]).unwrap();
        let projected = [8, 64]
            .map(|shards| model.project(shards))
            .map(|(stage, rate)| (stage, rate.round()));
        assert_eq!(
            projected,
            [(Stage::Shards, 1_666_667.0), (Stage::Pipeline, 2_000_000.0)]
        );
        assert!(CostModel::fit(&[point(1)]).is_none());
    }

    #[test]
    fn only_shard_counts_beyond_the_machine_are_projected() {
        let text = tables(&[point(1), point(8)], 8);
        let (measured, projected) = text.split_once("Projection, not measured").unwrap();
        assert!(
            measured.contains("| 1 ") && measured.contains("| 8*"),
            "{text}"
        );
        assert!(
            projected.contains("| 8 ") && !projected.contains("| 4 "),
            "{text}"
        );
        assert!(!tables(&[point(1), point(8)], 128).contains("Projection"));
        assert_eq!(
            [1, 14].map(default_shards),
            [vec![1, 2, 4], vec![1, 2, 4, 8, 12]]
        );
    }

    #[test]
    fn the_saturated_resource_is_reported_as_the_limit() {
        let mut point = point(1);
        assert_eq!(
            [8, 1].map(|cpus| point.limit(cpus)),
            [
                "the disk or the number of requests in flight",
                "the server's CPUs"
            ]
        );
        point.report.server_threads[1].cpu_percent = 95.0;
        assert_eq!(point.limit(8), "shards");
        point.report.generator.invalid.push("busy".into());
        assert_eq!(point.limit(8), "the load generator");
    }
}
