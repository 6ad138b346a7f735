//! The first lines of the report: the highest rates, their limits, the profiles, and what to do
//! next.

use super::ceiling::Ceiling;
use super::document::Block;
use super::findings::Findings;
use super::measurement::{Operations, median, range, range_text, rate_text, usual_limit};
use super::profiles::ProfileResult;
use crate::report::{Limit, qualified};
use falconer_wire::shell;
use std::collections::BTreeMap;

pub(super) fn blocks(findings: &Findings) -> Vec<Block> {
    let header = ["workload", "ops/s", "range", "in flight", "limited by"];
    let mut points = Vec::new();
    if findings.interrupted {
        points.push("Interrupted: this report has only the runs so far.".into());
    }
    if findings.machine.disk.is_memory() {
        points.push("The data was in memory, so no write was durable. Use `--dir`.".into());
    }
    points.extend(profile_verdicts(&findings.profiles));
    points.extend(next_steps(&findings.workloads));
    vec![
        Block::Title(headline(findings)),
        Block::table(&header, findings.workloads.iter().map(row)),
        Block::List(points),
        Block::Note(findings.machine.lines()),
    ]
}

/// Names the highest rate of each kind of operation.
fn headline(findings: &Findings) -> String {
    let writes = if findings.machine.disk.is_memory() {
        "writes"
    } else {
        "durable writes"
    };
    let highest = |(operations, noun): (Operations, &str)| {
        let all = findings.workloads.iter().map(|one| median(one.runs()));
        let rates = all.filter(|run| run.operations == operations);
        let rate = rates.map(|run| run.ops_per_s).reduce(f64::max)?;
        Some(format!("{} {noun}", rate_text(rate, 2)))
    };
    let kinds = [
        (Operations::Reads, "reads"),
        (Operations::Writes, writes),
        (Operations::Mixed, "mixed operations"),
    ];
    let parts: Vec<String> = kinds.into_iter().filter_map(highest).collect();
    qualified(
        format!("{} per second", listed(&parts)),
        unreliable_because(&findings.workloads),
    )
}

/// Names each doubt once, with the workloads to which it applies.
fn unreliable_because(ceilings: &[Ceiling]) -> Option<String> {
    let mut names: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for ceiling in ceilings {
        if let Some(doubt) = ceiling.doubt() {
            let name = ceiling.workload.name.clone();
            names.entry(doubt).or_default().push(name);
        }
    }
    let parts = names.iter();
    let parts = parts.map(|(doubt, names)| format!("{} for {}", doubt.text(), listed(names)));
    (!names.is_empty()).then(|| parts.collect::<Vec<_>>().join(", and "))
}

/// Joins words as "a, b and c".
fn listed(words: &[String]) -> String {
    match words {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => words.concat(),
    }
}

fn row(ceiling: &Ceiling) -> Vec<String> {
    let runs = ceiling.runs();
    vec![
        ceiling.workload.name.clone(),
        rate_text(median(runs).ops_per_s, 2),
        match runs {
            [_] => "one run".into(),
            _ => range_text(range(runs)),
        },
        rate_text(ceiling.best().load.in_flight() as f64, 3),
        usual_limit(runs).kind.name().into(),
    ]
}

/// Returns each significant difference, or else one sentence for each profile.
fn profile_verdicts(results: &[ProfileResult]) -> Vec<String> {
    let mut verdicts = Vec::new();
    for results in results.chunk_by(|one, other| one.profile == other.profile) {
        let option = format!("`--profile {}`", shell::quote(&results[0].profile));
        let differences = results.iter().filter_map(|result| {
            let text = format!("{option} {}", difference(result)?);
            Some(qualified(text, result.unreliable.clone()))
        });
        let known = verdicts.len();
        verdicts.extend(differences);
        if verdicts.len() == known {
            verdicts.push(qualified(
                format!("{option} was not measurably better than the default."),
                results.iter().find_map(|result| {
                    let why = result.unreliable.as_ref()?;
                    Some(format!("for {}, {why}", result.workload))
                }),
            ));
        }
    }
    verdicts
}

fn difference(result: &ProfileResult) -> Option<String> {
    let ratio = result
        .ratio
        .filter(|_| result.is_better || result.is_worse)?;
    let verdict = if result.is_better { "better" } else { "worse" };
    let clients = match result.load.outstanding {
        1 => "blocking clients".into(),
        depth => format!("{depth} requests in flight per client"),
    };
    Some(format!(
        "was {verdict} for {} with {clients}: {:.2} to {:.2} times the default's rate.",
        result.workload, ratio.low, ratio.high
    ))
}

/// Returns each piece of advice once, with the workloads to which it applies.
fn next_steps(ceilings: &[Ceiling]) -> Vec<String> {
    let mut steps: Vec<(&str, Vec<String>)> = Vec::new();
    for ceiling in ceilings {
        let advice = advice(ceiling);
        let name = ceiling.workload.name.clone();
        match steps.iter_mut().find(|(known, _)| *known == advice) {
            Some((_, names)) => names.push(name),
            None => steps.push((advice, vec![name])),
        }
    }
    steps
        .iter()
        .map(|(advice, names)| format!("Next, for {}: {advice}.", listed(names)))
        .collect()
}

/// Adapts the advice for a single run where this command has other means.
fn advice(ceiling: &Ceiling) -> &str {
    let limit = usual_limit(ceiling.runs());
    match limit.kind {
        Limit::Generator => {
            "the server can do more; raise `-t` if cores are free, or use `--generators`"
        }
        Limit::Concurrency if ceiling.is_raised() => "nothing was saturated; raise `-c`",
        Limit::Concurrency => "nothing was saturated; raise `-c` or `-o`",
        _ if limit.advice.is_empty() => &limit.cause,
        _ => &limit.advice,
    }
}

#[cfg(test)]
mod tests {
    use super::super::document::markdown;
    use super::super::measurement::{Load, Run, Trial, Workload};
    use super::*;
    use crate::significance::Ratio;

    const LOAD: Load = Load {
        connections: 50,
        outstanding: 1,
    };

    fn ceiling(name: &str, operations: Operations, rate: f64, limit: Limit) -> Ceiling {
        let mut factors = [2.0, 1.1, 0.9, 1.0].into_iter();
        let mut measure = |_: &Trial| {
            let run = Run::example(rate * factors.next().unwrap(), limit);
            Ok(Run { operations, ..run })
        };
        let mut ceiling = Ceiling::with_loads(Workload::example(name), vec![LOAD]);
        ceiling.raise(&mut measure).unwrap();
        for _ in 0..3 {
            ceiling.repeat(&mut measure).unwrap();
        }
        ceiling
    }

    fn findings(low: f64) -> Findings {
        let ratio = Ratio {
            middle: 1.3,
            low,
            high: 1.5,
        };
        Findings {
            workloads: vec![
                ceiling("read", Operations::Reads, 800_000.0, Limit::Generator),
                ceiling("write", Operations::Writes, 200_000.0, Limit::Sequencer),
                ceiling("create", Operations::Writes, 100_000.0, Limit::Sequencer),
            ],
            profiles: vec![ProfileResult {
                profile: "throughput".into(),
                workload: "write".into(),
                load: LOAD,
                rounds: Vec::new(),
                ratio: Some(ratio),
                is_better: ratio.is_significant(),
                is_worse: false,
                unreliable: None,
            }],
            ..Findings::default()
        }
    }

    #[test]
    fn the_answer_has_the_rates_of_new_runs_their_limits_and_each_advice_once() {
        let text = markdown(&blocks(&findings(1.1)));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines[0],
            "# 800,000 reads and 200,000 durable writes per second. UNRELIABLE: the generator was \
             the bottleneck for read."
        );
        assert_eq!(
            lines[5],
            "| write    | 200,000 | 180,000 to 220,000 | 50        | the sequencer      |"
        );
        assert!(lines[8].contains("throughput` was better for write with blocking clients: 1.10"));
        assert_eq!(
            lines[10],
            "* Next, for write and create: follow the advice."
        );
    }

    #[test]
    fn the_answer_claims_no_uncertain_gain_and_no_durability_in_memory() {
        let mut findings = findings(0.9);
        findings.machine.disk.file_system = Some("tmpfs".into());
        let text = markdown(&blocks(&findings));
        assert!(text.contains("was not measurably better"), "{text}");
        assert!(text.contains("200,000 writes per second"), "{text}");
    }
}
