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
