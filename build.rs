//! Passes the commit to the `falconer` binary. Only this package depends on it, so a new commit
//! recompiles no other crate.
//!
//! `FALCONER_COMMIT` names the commit for a build outside a Git checkout. Without either, the
//! commit is empty.

use std::path::Path;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(arguments)
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

fn checked_out_commit() -> Option<String> {
    // An unpacked archive may lie inside an unrelated repository.
    if !Path::new(".git").exists() {
        return None;
    }
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "logs/HEAD", "reftable"]
        .into_iter()
        .chain(branch.as_deref())
    {
        // Cargo treats a missing file as changed.
        if let Some(path) =
            git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists())
        {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=FALCONER_COMMIT");
    let commit = std::env::var("FALCONER_COMMIT")
        .ok()
        .filter(|commit| !commit.is_empty())
        .or_else(checked_out_commit)
        .unwrap_or_default();
    assert!(
        commit.chars().all(|c| c.is_ascii_hexdigit()),
        "FALCONER_COMMIT is not a commit hash: {commit:?}"
    );
    println!("cargo::rustc-env=FALCONER_BUILD_COMMIT={commit:.8}");
}
