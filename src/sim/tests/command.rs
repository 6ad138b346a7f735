//! The `sim` command. This test also makes `cargo test` build the binary, which `.ci/run` uses.

use std::process::Command;

#[test]
fn an_unknown_mutant_is_an_error() {
    for mode in [&[][..], &["--mutants", "1"]] {
        let output = Command::new(env!("CARGO_BIN_EXE_sim"))
            .args(["--mutant", "NoSuchBug"])
            .args(mode)
            .output()
            .expect("it starts");
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            !output.status.success() && printed.contains("unknown mutant NoSuchBug"),
            "{printed}"
        );
    }
}

// Known bugs exist only with debug assertions.
#[cfg(debug_assertions)]
#[test]
fn a_plan_that_misses_its_mutant_fails_until_it_is_refreshed() {
    use falconer_sim::plan::RunPlan;
    use falconer_sim::regressions::{DIRECTORY, SavedPlan};
    use std::path::Path;

    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join("stale-plan");
    std::fs::create_dir_all(root.join(DIRECTORY)).unwrap();
    // A bug of followers, which most seeds detect, in a plan without followers.
    let standalone = (0..)
        .map(RunPlan::of_seed)
        .find(|plan| plan.servers() == 1)
        .unwrap();
    let saved = SavedPlan {
        what: "a description".to_owned(),
        mutant: Some("AcksUnconfirmed".to_owned()),
        plan: RunPlan {
            duration_ms: 100,
            clients: 1,
            ..standalone
        },
    };
    let file = root.join(DIRECTORY).join("stale.toml");
    saved.write(&file).unwrap();

    let expect = |mode, code, text| {
        let output = Command::new(env!("CARGO_BIN_EXE_sim"))
            .args([mode, "300", "--mutant", "AcksUnconfirmed"])
            .current_dir(&root)
            .output()
            .expect("it starts");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains(text), "{printed}");
        assert_eq!(output.status.code(), Some(code));
    };
    expect("--mutants", 1, "NOT DETECTED by stale.toml");
    expect("--refresh", 0, "stale.toml: saved");
    expect("--mutants", 0, "detected by the plan stale.toml");
    assert_eq!(SavedPlan::read(&file).unwrap().what, saved.what);
}
