//! Checks the histories that `tests/ensemble/jepsen.rs` has written to a directory: registers for
//! linearizability with porcupine-rs, and lists for strict serializability with adya. Each checker
//! must first reject its file `bad-*`.

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);

/// The outcomes of the checks of one or more histories. Each register is one check, and so is each
/// history of lists.
#[derive(Clone, Copy, Default, Debug)]
struct Tally {
    passed: usize,
    failed: usize,
    unknown: usize,
}

/// A node's data and version.
#[derive(Clone)]
struct Register;

#[derive(Clone, Debug)]
enum Call {
    Read(Option<u64>),
    Write(u64),
    CompareAndSet(Option<u64>, u64),
}

impl Model for Register {
    type State = (Option<u64>, u64);
    /// With the version in the response, or `None` if the outcome is unknown.
    type Op = (Call, Option<u64>);
    type Metadata = ();

    fn init() -> Self::State {
        (None, 0)
    }

    fn step(&(value, version): &Self::State, (call, reported): &Self::Op) -> (bool, Self::State) {
        let next = match *call {
            Call::Read(read) => (read == value).then_some((value, version)),
            Call::CompareAndSet(old, _) if old != value => {
                reported.is_none().then_some((value, version))
            }
            Call::Write(new) | Call::CompareAndSet(_, new) => Some((Some(new), version + 1)),
        };
        next.map_or((false, (value, version)), |next| {
            (reported.is_none_or(|reported| reported == next.1), next)
        })
    }
}

fn check_registers(text: &str) -> Tally {
    let mut invoked = BTreeMap::new();
    let mut by_key = BTreeMap::<u64, Vec<Operation<Register>>>::new();
    for (line, index) in text.lines().zip(0..) {
        let event: Value = serde_json::from_str(line).expect("an event is JSON");
        let number = |value: &Value| value.as_u64().expect("a number");
        let process = number(&event["process"]);
        let key = number(&event["value"][0]);
        let value = &event["value"][1];
        let return_time = match event["type"].as_str() {
            Some("invoke") => {
                invoked.insert(process, index);
                continue;
            }
            Some("fail") => continue,
            Some("ok") => index,
            // The operation may take effect at any later time.
            Some("info") => i64::MAX,
            _ => panic!("unknown event: {line}"),
        };
        let call = match event["f"].as_str() {
            Some("read") => Call::Read(value.as_u64()),
            Some("write") => Call::Write(number(value)),
            Some("cas") => Call::CompareAndSet(value[0].as_u64(), number(&value[1])),
            _ => panic!("unknown function: {line}"),
        };
        let call_time = invoked[&process];
        let op = (call, event["version"].as_u64());
        by_key.entry(key).or_default().push(Operation {
            client_id: None,
            call_time,
            return_time,
            op,
            metadata: None,
        });
    }
    let mut tally = Tally::default();
    for (key, operations) in by_key {
        match check_operations_timeout(&operations, TIMEOUT) {
            CheckResult::Ok => tally.passed += 1,
            CheckResult::Unknown => tally.unknown += 1,
            CheckResult::Illegal => {
                println!("  register {key} is not linearizable");
                tally.failed += 1;
            }
        }
    }
    tally
}

fn check_lists(text: &str) -> Tally {
    let history = adya::History::from_json(text).expect("a history in Jepsen's format");
    let options = adya::Opts {
        models: vec!["strict-serializable".into()],
        timeout: TIMEOUT,
        ..adya::Opts::default()
    };
    let report = adya::check(&history, adya::Workload::ListAppend, &options);
    if report.valid != adya::Valid::True {
        println!("  anomalies: {}", report.anomaly_types.join(", "));
    }
    let count = |valid| usize::from(report.valid == valid);
    Tally {
        passed: count(adya::Valid::True),
        failed: count(adya::Valid::False),
        unknown: count(adya::Valid::Unknown),
    }
}

/// Checks the files `PREFIX*SUFFIX`.
fn check_files(directory: &str, prefix: &str, suffix: &str, check: fn(&str) -> Tally) -> Tally {
    let mut paths: Vec<_> = std::fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path())
        .collect();
    paths.sort();
    let mut total = Tally::default();
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(prefix) && name.ends_with(suffix) {
            let text = std::fs::read_to_string(&path).expect("a text file");
            let Tally {
                passed,
                failed,
                unknown,
            } = check(&text);
            println!(
                "{name}: {} operations; {passed} checks passed, {failed} failed, {unknown} unknown",
                text.lines().count() / 2
            );
            total = Tally {
                passed: total.passed + passed,
                failed: total.failed + failed,
                unknown: total.unknown + unknown,
            };
        }
    }
    total
}

fn main() -> ExitCode {
    let Some(directory) = std::env::args().nth(1) else {
        eprintln!("usage: check-histories DIR");
        return ExitCode::from(2);
    };
    for (suffix, check) in [
        (".register.jsonl", check_registers as fn(&str) -> Tally),
        (".list-append.jsonl", check_lists),
    ] {
        if check_files(&directory, "bad-", suffix, check).failed == 0 {
            eprintln!("no bad history *{suffix} was rejected");
            return ExitCode::FAILURE;
        }
        let tally = check_files(&directory, "faults-", suffix, check);
        if tally.failed > 0
            || tally.passed == 0
            || tally.unknown * 100 > tally.passed + tally.unknown
        {
            eprintln!("*{suffix}: {tally:?}; no check may fail, and at most 1% may be unknown");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
