//! The evidence below the answer: each load, the profiles' rounds, the shard counts and any
//! projection.

use super::ceiling::{Ceiling, Step};
use super::document::Block;
use super::findings::Findings;
use super::measurement::{median, range, range_text, rate_text, usual_limit};
use super::profiles::ProfileResult;
use super::projection::Projection;
use super::shards::{SERIAL_THREADS, ShardRuns};
use crate::report::chart::{Axis, Chart, ChartSeries, Scale};
use crate::report::html::{LATENCY, whole_mark};
use crate::report::us_text;
use maud::Html;

const RATE: Axis = (Scale::Linear, rate_mark);
const IN_FLIGHT: Axis = (Scale::Log, |count| rate_text(count, 3));

fn rate_mark(rate: f64) -> String {
    match rate {
        1e6.. => format!("{}M", rate / 1e6),
        1e3.. => format!("{}k", rate / 1e3),
        _ => whole_mark(rate),
    }
}

pub(super) fn blocks(findings: &Findings) -> Vec<Block> {
    let mut blocks = loads(&findings.workloads);
    blocks.extend(profiles(&findings.profiles));
    blocks.extend(shards(findings));
    blocks
}

/// Draws one line per workload.
fn chart(
    ceilings: &[Ceiling],
    (x, y): (Axis, Axis),
    points: impl Fn(&Ceiling) -> Vec<(f64, f64)>,
) -> Html {
    let lines = ceilings.iter().map(|ceiling| ChartSeries {
        name: &ceiling.workload.name,
        points: points(ceiling),
    });
    let chart = Chart {
        lines: lines.filter(|line| line.points.len() > 1).collect(),
        x,
        y,
        events: Vec::new(),
        limits: Vec::new(),
    };
    chart.svg()
}

/// Returns the rows of all workloads, each after its workload's name.
fn rows<'a, T: 'a>(
    ceilings: &'a [Ceiling],
    items: fn(&Ceiling) -> &[T],
    row: fn(&T) -> Vec<String>,
) -> impl Iterator<Item = Vec<String>> + 'a {
    ceilings.iter().flat_map(move |ceiling| {
        let named = move |item| [vec![ceiling.workload.name.clone()], row(item)].concat();
        items(ceiling).iter().map(named)
    })
}

fn loads(ceilings: &[Ceiling]) -> Vec<Block> {
    let by_load = |y: Axis, value: fn(&Step) -> f64| {
        chart(ceilings, (IN_FLIGHT, y), |ceiling| {
            let point = |step: &Step| (step.load.in_flight() as f64, value(step));
            ceiling.steps.iter().map(point).collect()
        })
    };
    let header = [
        "workload",
        "load",
        "ops/s",
        "p99",
        "busiest thread",
        "log",
        "generator",
        "limited by",
    ];
    let mut notes = vec![
        "A load is connections x requests in flight on each. Percentages are time in use."
            .to_string(),
    ];
    notes.extend(ceilings.iter().filter_map(|ceiling| {
        let name = &ceiling.workload.name;
        Some(format!("The trace {name} has {}.", ceiling.trace.as_ref()?))
    }));
    vec![
        Block::Heading("Raising the load".into()),
        Block::Chart(
            "Operations per second by requests in flight",
            by_load(RATE, |step| step.run.ops_per_s),
        ),
        Block::Chart(
            "p99 latency by requests in flight",
            by_load(LATENCY, |step| step.run.p99_us),
        ),
        Block::table(&header, rows(ceilings, |one| &one.steps, step_row)),
        Block::Note(notes),
    ]
}

fn step_row(Step { load, run }: &Step) -> Vec<String> {
    let percent = |value: f64| format!("{value:.0} %");
    let thread = run.busiest_thread.as_ref();
    vec![
        load.to_string(),
        rate_text(run.ops_per_s, 3),
        us_text(run.p99_us),
        thread.map_or("-".into(), |(name, busy)| {
            format!("{name} {}", percent(*busy))
        }),
        run.log_percent.map_or("-".into(), percent),
        percent(run.generator_percent),
        run.limited_by.kind.name().into(),
    ]
}

fn profiles(results: &[ProfileResult]) -> Vec<Block> {
    if results.is_empty() {
        return Vec::new();
    }

    let row = |result: &ProfileResult| {
        let verdict = if result.is_better { "yes" } else { "no" };
        let ratio = result.ratio.map_or("no gain in one run".into(), |ratio| {
            format!(
                "{:.2} ({:.2} to {:.2})",
                ratio.middle, ratio.low, ratio.high
            )
        });
        let load = format!("{} {}", result.workload, result.load);
        vec![result.profile.clone(), load, ratio, verdict.into()]
    };
    let header = ["profile", "load", "rate / default's (interval)", "better"];
    vec![
        Block::Heading("Profiles".into()),
        Block::table(&header, results.iter().map(row)),
    ]
}

fn shards(findings: &Findings) -> Vec<Block> {
    let ceilings = &findings.workloads;
    let measured = || ceilings.iter().flat_map(|ceiling| &ceiling.shards);
    let mut blocks = vec![Block::Heading("More cores".into())];
    if measured().next().is_none() {
        if findings.interrupted {
            return Vec::new();
        }
        blocks.push(Block::Text(
            "The server has too few CPUs to compare shard counts or to project. `--shards 1,2,4` \
             shows what each stage costs."
                .into(),
        ));
        return blocks;
    }

    let by_shards = chart(ceilings, ((Scale::Linear, whole_mark), RATE), |ceiling| {
        let point = |one: &ShardRuns| (f64::from(one.shards), median(&one.runs).ops_per_s);
        ceiling.shards.iter().map(point).collect()
    });
    blocks.push(Block::Chart("Operations per second by shards", by_shards));
    let header = [
        "workload",
        "shards",
        "ops/s",
        "range",
        "shards, us/op",
        "sequencer",
        "apply",
        "background",
        "limited by",
    ];
    let table = rows(ceilings, |one| &one.shards, shard_row);
    blocks.push(Block::table(&header, table));

    let mut notes = Vec::new();
    if measured().any(|one| !one.fits) {
        notes.push(
            "A row with * has more threads than CPUs. It shows what the stages cost, not what more \
             cores gain."
                .into(),
        );
    }
    if findings.machine.is_ensemble {
        notes.push("CPU times are those of the busiest server, without background threads.".into());
    }
    if !notes.is_empty() {
        blocks.push(Block::Note(notes));
    }
    blocks.extend(projections(ceilings));
    blocks
}

fn shard_row(ShardRuns { shards, fits, runs }: &ShardRuns) -> Vec<String> {
    let mark = if *fits { "" } else { "*" };
    let mut row = vec![
        format!("{shards}{mark}"),
        rate_text(median(runs).ops_per_s, 2),
        range_text(range(runs)),
    ];
    row.extend(median(runs).stage_us.map(|us| format!("{us:.2}")));
    row.push(usual_limit(runs).kind.name().into());
    row
}

fn projections(ceilings: &[Ceiling]) -> Vec<Block> {
    if ceilings.iter().all(|ceiling| ceiling.projection.is_empty()) {
        let text = "No projection: it needs three shard counts with a CPU for every thread, and \
                    rounds that agree.";
        return vec![Block::Text(text.into())];
    }

    let row = |one: &Projection| {
        vec![
            one.shards.to_string(),
            (one.shards + SERIAL_THREADS).to_string(),
            range_text((one.ops_per_s_low, one.ops_per_s_high)),
        ]
    };
    let text = "Projection, not measured. It assumes the measured CPU time per operation, and no \
                limit in the disk or the network.";
    let header = ["workload", "shards", "cores", "ops/s (95% interval)"];
    vec![
        Block::Text(text.into()),
        Block::table(&header, rows(ceilings, |one| &one.projection, row)),
    ]
}
