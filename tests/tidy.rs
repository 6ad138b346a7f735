//! Structural rules of the source tree. The compiler enforces the layering of the crates; these tests cover the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Crates whose top-level modules must not import each other in cycles.
const ACYCLIC: &[&str] = &["auth", "cli", "core", "runtime", "wire"];

/// Code that uses no clock, file, socket, thread or random source.
const DETERMINISTIC: &[&str] = &["src/wire/", "src/auth/", "src/client/", "src/core/"];

const UNSAFE_ALLOWED: &[&str] = &[
    "src/core/tree/heap.rs",
    "src/core/tree/heap/memory.rs",
    "src/wire/aligned.rs",
    "src/wire/archived.rs",
    "src/wire/prefetch.rs",
    "src/wire/text.rs",
    "src/runtime/ring/epoll.rs",
    "src/runtime/ring/uring.rs",
    "src/runtime/ring/uring/provided.rs",
    "src/runtime/ring/uring/vectored.rs",
    "src/runtime/mesh.rs",
    "src/runtime/commit_ring.rs",
    "src/runtime/os/sys.rs",
    "src/auth/gssapi.rs",
];

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() && !path.ends_with("target") {
            sources(&path, found);
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path);
        }
    }
}

/// Returns the path, relative to the repository root, and the text of every Rust file.
fn all() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    for dir in ["src", "loadgen", "tests", "benches", "examples", "fuzz"] {
        sources(&root.join(dir), &mut found);
    }
    let name = |path: &Path| path.strip_prefix(root).expect("below the root").to_string_lossy().into_owned();
    found.iter().map(|path| (name(path), fs::read_to_string(path).expect("source files are UTF-8"))).collect()
}

/// Returns the text before the first `#[cfg(test)]`. Tests are at the end of a file.
fn code(text: &str) -> &str {
    text.split("\n#[cfg(test)]").next().unwrap_or(text)
}

/// Returns, for each top-level module of a crate, the other top-level modules that it imports outside its tests.
fn imports(crate_name: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (file, text) in all().into_iter().filter(|(file, _)| !file.contains("tests")) {
        let Some(path) = file.strip_prefix(&format!("src/{crate_name}/")) else { continue };
        let modules: Vec<&str> = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        let relative = format!("use {}", "super::".repeat(modules.len()));
        for line in code(&text).lines().filter(|line| !line.trim_start().starts_with("//")) {
            let paths = line.split("crate::").skip(1).chain(line.strip_prefix(&relative));
            let used = paths.filter_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_').next());
            imports.entry(modules[0].into()).or_default().extend(used.filter(|used| *used != modules[0]).map(String::from));
        }
    }
    imports
}

#[test]
fn every_file_has_a_module_comment() {
    let bad: Vec<_> =
        all().into_iter().filter(|(_, text)| !text.starts_with("//! ") || text.starts_with("//! To come")).map(|f| f.0).collect();
    assert!(bad.is_empty(), "no module comment: {bad:?}");
}

#[test]
fn modules_do_not_import_each_other_in_cycles() {
    for crate_name in ACYCLIC {
        let mut left = imports(crate_name);
        assert!(left.values().any(|used| !used.is_empty()), "found no imports in {crate_name}");
        while let Some(leaf) = left.keys().find(|module| left[*module].iter().all(|used| !left.contains_key(used))).cloned() {
            left.remove(&leaf);
        }
        assert!(left.is_empty(), "these modules of {crate_name} are in a cycle or depend on one: {left:?}");
    }
}

#[test]
fn state_machines_do_no_io_and_read_no_clock() {
    let forbidden =
        ["std::fs", "std::thread", "Instant::now", "SystemTime", "std::net::Tcp", "getrandom", "async ", "println!", "RandomState"];
    for (file, text) in all() {
        if DETERMINISTIC.iter().any(|prefix| file.starts_with(prefix)) && file != "src/auth/gssapi.rs" {
            for word in forbidden {
                assert!(!code(&text).contains(word), "{file} contains {word}");
            }
        }
    }
}

#[test]
fn unsafe_stays_where_it_is_needed() {
    for (file, text) in all() {
        let uses = text.lines().filter(|l| !l.trim_start().starts_with("//")).any(|l| l.contains("unsafe "));
        if file.starts_with("src/") && uses {
            assert!(UNSAFE_ALLOWED.contains(&file.as_str()), "{file} uses unsafe");
            let (blocks, reasons) =
                (text.matches("unsafe {").count() + text.matches("unsafe impl").count(), text.matches("SAFETY:").count());
            assert!(reasons >= blocks, "{file}: {blocks} unsafe blocks, {reasons} SAFETY comments");
        }
    }
}

#[test]
fn the_library_exports_no_glob() {
    for text in [include_str!("../src/lib.rs"), include_str!("../src/compat.rs")] {
        assert_eq!(text.lines().find(|line| line.contains("falconer_") && line.contains("::*")), None);
    }
}

#[test]
fn file_names_are_not_generic() {
    for (file, _) in all() {
        for empty in ["util", "helper", "manager", "common"] {
            assert!(!file.contains(empty), "{file}: {empty} is too generic for a file name");
        }
    }
}

/// Every message quoted in the troubleshooting tables occurs in the sources. `...` stands for a variable part.
#[test]
fn messages_quoted_in_troubleshooting_exist_in_the_sources() {
    let sources: String = all().into_iter().filter(|(file, _)| file.starts_with("src/")).map(|(_, text)| code(&text).to_owned()).collect();
    // Joins string literals that continue on the next line.
    let said: String = sources.split("\\\n").map(str::trim_start).collect();
    let page = include_str!("../docs/operating/troubleshooting.md");
    let quotes: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    assert!(quotes.len() > 15);
    for quote in quotes {
        // This suffix comes from the operating system.
        let ours = quote.trim_end_matches(": Connection refused");
        let missing: Vec<&str> = ours.split("...").map(str::trim).filter(|part| !said.contains(part)).collect();
        assert!(missing.is_empty(), "{quote}: {missing:?}");
    }
}
