//! Passes two values to the library: the build date for the version string, and the list of modules that emit log events.
//! The date is `SOURCE_DATE_EPOCH` (seconds since 1970) if that is set, for reproducible builds, and otherwise the current time.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

#[path = "admin/date.rs"]
#[allow(dead_code)]
mod date;

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_DATE_EPOCH");
    // Not `../cli`: a change there must not rebuild this crate.
    for dir in [".", "../auth", "../core"] {
        println!("cargo::rerun-if-changed={dir}");
    }
    let fixed = std::env::var("SOURCE_DATE_EPOCH").ok().and_then(|seconds| seconds.parse().ok());
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs() as i64);
    println!("cargo::rustc-env=FALCONER_BUILD_DATE={}", date::build_date(fixed.unwrap_or_else(now)));
    let in_crate = |name: &str| match Path::new("..").join(name) {
        dir if dir.is_dir() => modules_that_log(&dir, &format!("falconer_{name}")),
        // In a package, the crates are not side by side.
        _ => vec![format!("falconer_{name}::*")],
    };
    let mut modules = ["auth", "cli", "core", "runtime"].map(in_crate).concat();
    modules.sort_unstable();
    println!("cargo::rustc-env=FALCONER_MODULES={}", modules.join(" "));
}

/// Returns the log targets of the modules that log under `dir`, which is the directory of the module `name`.
fn modules_that_log(dir: &Path, name: &str) -> Vec<String> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let module = match path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default() {
            "build" => continue,
            "mod" | "lib" => name.to_owned(),
            own => format!("{name}::{own}"),
        };
        if path.is_dir() {
            found.extend(modules_that_log(&path, &module));
        } else if fs::read_to_string(&path).is_ok_and(|text| text.contains("tracing::")) {
            found.push(module);
        }
    }
    found
}
