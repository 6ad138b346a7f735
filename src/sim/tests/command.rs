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
fn a_saved_plan_must_detect_its_mutant() {
    use falconer_sim::regressions::{DIRECTORY, Regression};
    use std::path::Path;

    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join("stale-plan");
    std::fs::create_dir_all(root.join(DIRECTORY)).unwrap();
    let mut saved =
        Regression::read(Path::new("regressions/quota-with-writes-in-flight.toml")).unwrap();
    // A bug of followers, which the first seed detects, in a plan without followers.
    saved.mutant = Some("AcksUnconfirmed".to_owned());
    saved.plan.voters = 1;
    saved
        .write(&root.join(DIRECTORY).join("stale.toml"))
        .unwrap();

    let output = Command::new(env!("CARGO_BIN_EXE_sim"))
        .args(["--mutants", "300", "--mutant", "AcksUnconfirmed"])
        .current_dir(root)
        .output()
        .expect("it starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("NOT DETECTED by stale.toml"), "{printed}");
    assert!(printed.contains("1 of 1 mutants detected"), "{printed}");
    assert_eq!(output.status.code(), Some(1));
}
