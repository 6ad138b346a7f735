//! Runs a plan in a process of its own, because a violation ends the process.

use super::fail;
use falconer_sim::plan::RunPlan;
use falconer_sim::regressions::SavedPlan;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

/// Returns the first line of the plan's violation, if it has one.
pub(crate) fn violation(plan: &RunPlan, mutant: Option<&str>) -> Option<String> {
    static TRIALS: AtomicU64 = AtomicU64::new(0);
    let trial = TRIALS.fetch_add(1, Ordering::Relaxed);
    let file =
        std::env::temp_dir().join(format!("falconer-sim-{}-{trial}.toml", std::process::id()));
    let saved = SavedPlan {
        what: String::new(),
        mutant: None,
        plan: plan.clone(),
    };
    saved.write(&file).unwrap_or_else(|error| fail(&error));

    let output = Command::new(std::env::current_exe().expect("the executable has a path"))
        .args(mutant.iter().flat_map(|name| ["--mutant", name]))
        .args(["--no-shrink", "--plan"])
        .arg(&file)
        .output();
    // A leftover temporary file is harmless.
    let _ = std::fs::remove_file(&file);
    let output = output.unwrap_or_else(|error| fail(&format!("cannot start a run: {error}")));

    // The report starts with the seed and the place of the panic.
    let report = String::from_utf8_lossy(&output.stderr);
    (output.status.code() == Some(1)).then(|| report.lines().nth(2).unwrap_or_default().to_owned())
}
