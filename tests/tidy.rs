//! Structural rules of the source tree. The compiler enforces the layering of the crates; these
//! tests cover the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Source directories whose top-level modules must not import each other in cycles.
const ACYCLIC: &[&str] = &[
    "src/auth/",
    "src/cli/",
    "src/client/",
    "src/config/",
    "src/core/",
    "src/host/",
    "src/log/",
    "src/runtime/",
    "src/tree/",
    "src/wire/",
    "src/zab/",
    "src/zookeeper/",
    "loadgen/src/",
];
/// Modules that form one type or state machine between them, and count as one in that check.
const GROUPS: &[(&str, &[&str])] = &[
    // `TxnApplier`.
    ("src/tree/", &["apply", "removal"]),
    // A parent's record, and what it holds.
    ("src/tree/", &["records", "children", "nodes", "totals"]),
    // The roles, which change into each other.
    ("src/zab/", &["role", "election", "follower", "leader"]),
    // `ZabContext`, whose parts add methods to it.
    ("src/zab/", &["context", "replication", "timing", "voting"]),
];
/// Modules whose files must not import each other in cycles.
const ACYCLIC_FILES: &[&str] = &[
    "src/admin/",
    "src/log/",
    "src/core/pipeline/",
    "src/core/pipeline/work/",
];

/// Code that uses no clock, file, socket, thread or random source.
const DETERMINISTIC: &[&str] = &[
    "src/wire/",
    "src/auth/",
    "src/client/",
    "src/tree/",
    "src/log/",
    "src/zab/",
    "src/core/",
    "src/zookeeper/",
    "src/solo/",
    "src/admin/",
];
/// The exceptions within that code.
const DOES_IO: &[&str] = &[
    "src/admin/build.rs",
    "src/auth/gssapi.rs",
    "src/client/blocking/",
    "src/client/config/",
];

const UNSAFE_ALLOWED: &[&str] = &[
    "src/tree/heap/chunks.rs",
    "src/tree/heap/memory.rs",
    "src/tree/heap/reader.rs",
    "src/tree/heap/writer.rs",
    "src/tree/lib.rs",
    "src/tree/view.rs",
    "src/wire/aligned.rs",
    "src/wire/archived.rs",
    "src/wire/prefetch.rs",
    "src/wire/text.rs",
    "src/runtime/ring/epoll/mod.rs",
    "src/runtime/ring/uring/mod.rs",
    "src/runtime/ring/uring/provided.rs",
    "src/runtime/ring/uring/vectored.rs",
    "src/runtime/channel/mesh/mod.rs",
    "src/runtime/channel/commit_ring.rs",
    "src/runtime/os/sys.rs",
    "src/host/clock.rs",
    "src/host/process.rs",
    "src/auth/gssapi.rs",
    "src/cli/recipes/sys.rs",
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
    let name = |path: &Path| {
        path.strip_prefix(root)
            .expect("below the root")
            .to_string_lossy()
            .into_owned()
    };
    found
        .iter()
        .map(|path| {
            (
                name(path),
                fs::read_to_string(path).expect("source files are UTF-8"),
            )
        })
        .collect()
}

/// Returns formatted source text without the items that are marked `#[cfg(test)]`.
fn code(text: &str) -> String {
    let mut lines = text.split_inclusive('\n');
    let mut kept = String::new();
    while let Some(line) = lines.next() {
        match line
            .strip_suffix("#[cfg(test)]\n")
            .filter(|indent| indent.trim().is_empty())
        {
            Some(indent) => {
                let is_last = |rest: &str| {
                    !rest.starts_with([' ', '/']) && rest.trim_end().ends_with([';', '}', ','])
                };
                lines
                    .find(|line| line.strip_prefix(indent).is_some_and(is_last))
                    .expect("the item ends");
            }
            None => kept += line,
        }
    }
    kept
}

#[test]
fn only_test_items_are_skipped() {
    let parts = [
        "mod a;\n",
        "#[cfg(test)]\nmod tests;\n",
        "impl A {\n",
        "    #[cfg(test)]\n    fn b() {\n        c();\n    }\n",
        "}\n",
    ];
    assert_eq!(code(&parts.concat()), "mod a;\nimpl A {\n}\n");
}

/// Returns, for each module directly in a crate or module, the others that it imports outside its
/// tests.
fn imports(directory: &str) -> BTreeMap<String, BTreeSet<String>> {
    let below_crate: Vec<&str> = directory.split('/').skip(2).collect();
    let absolute = format!("crate::{}", below_crate.join("::"));
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (file, text) in all()
        .into_iter()
        .filter(|(file, _)| !file.contains("tests"))
    {
        let Some(path) = file.strip_prefix(directory) else {
            continue;
        };
        let modules: Vec<&str> = path
            .trim_end_matches(".rs")
            .trim_end_matches("/mod")
            .split('/')
            .collect();
        let relative = format!("use {}", "super::".repeat(modules.len()));
        for line in code(&text)
            .lines()
            .filter(|line| !line.trim_start().starts_with("//"))
        {
            let paths = line
                .split(&absolute)
                .skip(1)
                .chain(line.trim_start_matches("pub ").strip_prefix(&relative));
            let used = paths.filter_map(|path| {
                path.split(|c: char| !c.is_alphanumeric() && c != '_')
                    .next()
            });
            imports
                .entry(modules[0].into())
                .or_default()
                .extend(used.filter(|used| *used != modules[0]).map(String::from));
        }
    }
    imports
}

/// Returns [`imports`] with each of the [`GROUPS`] merged into its first module.
fn imports_of_groups(directory: &str) -> BTreeMap<String, BTreeSet<String>> {
    let group_of = |module: &str| {
        let has_module =
            |(at, group): &&(&str, &[&str])| *at == directory && group.contains(&module);
        let group = GROUPS.iter().find(has_module);
        group.map_or(module, |(_, group)| group[0]).to_owned()
    };
    let mut merged: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (module, used) in imports(directory) {
        let group = group_of(&module);
        let others = used.iter().map(|used| group_of(used));
        let others: Vec<String> = others.filter(|used| *used != group).collect();
        merged.entry(group).or_default().extend(others);
    }
    merged
}

#[test]
fn every_file_has_a_module_comment() {
    let bad: Vec<_> = all()
        .into_iter()
        .filter(|(_, text)| !text.starts_with("//! ") || text.starts_with("//! To come"))
        .map(|f| f.0)
        .collect();
    assert!(bad.is_empty(), "no module comment: {bad:?}");
}

#[test]
fn modules_do_not_import_each_other_in_cycles() {
    for directory in ACYCLIC.iter().chain(ACYCLIC_FILES) {
        let mut left = imports_of_groups(directory);
        assert!(
            left.values().any(|used| !used.is_empty()),
            "found no imports in {directory}"
        );
        while let Some(leaf) = left
            .keys()
            .find(|module| left[*module].iter().all(|used| !left.contains_key(used)))
            .cloned()
        {
            left.remove(&leaf);
        }
        assert!(
            left.is_empty(),
            "these modules of {directory} are in a cycle or depend on one: {left:?}"
        );
    }
}

/// An import through a re-export in `mod.rs` could hide a cycle.
#[test]
fn files_without_cycles_name_the_files_that_they_import() {
    for directory in ACYCLIC_FILES {
        let imports = imports(directory);
        for (file, used) in &imports {
            assert!(
                used.iter().all(|name| imports.contains_key(name)),
                "{directory}{file}.rs imports {used:?}, which are not all files"
            );
        }
    }
}

#[test]
fn state_machines_do_no_io_and_read_no_clock() {
    let forbidden = [
        "std::fs",
        "std::thread",
        "Instant::now",
        "SystemTime",
        "std::net::Tcp",
        "getrandom",
        "async ",
        "println!",
        "RandomState",
    ];
    for (file, text) in all() {
        if DETERMINISTIC.iter().any(|prefix| file.starts_with(prefix))
            && !DOES_IO.iter().any(|prefix| file.starts_with(prefix))
        {
            let code = code(&text);
            for word in forbidden {
                assert!(!code.contains(word), "{file} contains {word}");
            }
        }
    }
}

#[test]
fn unsafe_stays_where_it_is_needed() {
    for (file, text) in all() {
        let uses = text
            .lines()
            .filter(|l| !l.trim_start().starts_with("//"))
            .any(|l| l.contains("unsafe "));
        if file.starts_with("src/") && uses {
            assert!(
                UNSAFE_ALLOWED.contains(&file.as_str()),
                "{file} uses unsafe"
            );
            let blocks = text.matches("unsafe {").count() + text.matches("unsafe impl").count();
            let reasons = text.matches("SAFETY:").count();
            assert!(
                reasons >= blocks,
                "{file}: {blocks} unsafe blocks, {reasons} SAFETY comments"
            );
        }
    }
}

#[test]
fn the_client_and_loadgen_do_not_depend_on_the_server() {
    let crates = ["src/wire", "src/auth", "src/host", "src/client", "loadgen"];
    for directory in crates {
        let manifest = fs::read_to_string(
            Path::new(env!("CARGO_MANIFEST_DIR"))
                .join(directory)
                .join("Cargo.toml"),
        )
        .unwrap();
        let manifest: toml::Table = manifest.parse().unwrap();
        for name in manifest["dependencies"]
            .as_table()
            .unwrap()
            .keys()
            .filter(|name| name.starts_with("falconer"))
        {
            assert!(
                crates.contains(&name.replace("falconer-", "src/").as_str()),
                "{directory} depends on {name}"
            );
        }
    }
}

/// `UPDATE=1 cargo test --test tidy` rewrites the list.
#[test]
fn log_filters_know_the_modules_that_log() {
    const LIST: &str = "src/runtime/logging/modules.txt";
    let logs = |line: &str| {
        let line = line.replace("tracing::", "");
        let mut words = line.split(|c: char| !c.is_alphanumeric() && !"_!".contains(c));
        words.any(|word| ["error!", "warn!", "info!", "debug!", "trace!"].contains(&word))
    };
    let mut modules = BTreeSet::new();
    for (file, text) in all() {
        let Some(path) = file.strip_prefix("src/").filter(|path| path.contains('/')) else {
            continue;
        };
        if !file.contains("tests") && !file.starts_with("src/sim/") && code(&text).lines().any(logs)
        {
            let path = path
                .trim_end_matches(".rs")
                .trim_end_matches("/mod")
                .trim_end_matches("/lib");
            modules.insert(format!("falconer_{}\n", path.replace('/', "::")));
        }
    }

    let expected: String = modules.into_iter().collect();
    let list = Path::new(env!("CARGO_MANIFEST_DIR")).join(LIST);
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&list, &expected).unwrap();
    }
    assert_eq!(
        fs::read_to_string(&list).unwrap(),
        expected,
        "run `UPDATE=1 cargo test --test tidy`"
    );
}

#[test]
fn file_names_are_not_generic() {
    for (file, _) in all() {
        for empty in ["util", "helper", "manager", "common"] {
            assert!(
                !file.contains(empty),
                "{file}: {empty} is too generic for a file name"
            );
        }
    }
}

/// Every message quoted in the troubleshooting tables occurs in the sources. `...` stands for a
/// variable part.
#[test]
fn messages_quoted_in_troubleshooting_exist_in_the_sources() {
    let sources: String = all()
        .into_iter()
        .filter(|(file, _)| file.starts_with("src/"))
        .map(|(_, text)| code(&text))
        .collect();
    // Joins string literals that continue on the next line.
    let said: String = sources.split("\\\n").map(str::trim_start).collect();
    let page = include_str!("../docs/operating/troubleshooting.md");
    let quotes: Vec<&str> = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next())
        .collect();
    assert!(quotes.len() > 15);
    for quote in quotes {
        // This suffix comes from the operating system.
        let ours = quote.trim_end_matches(": Connection refused");
        let missing: Vec<&str> = ours
            .split("...")
            .map(str::trim)
            .filter(|part| !said.contains(part))
            .collect();
        assert!(missing.is_empty(), "{quote}: {missing:?}");
    }
}
