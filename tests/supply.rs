//! Offline checks of the dependencies: no version with a known vulnerability
//! (tests/advisories.toml), and only licences that permit redistribution.

use serde::Deserialize;
use std::path::Path;
use std::process::Command;

/// Permitted licences. MPL-2.0 requires publishing changes to the crate's own files, and there are
/// none.
const LICENCES: &[&str] = &[
    "MIT",
    "Apache-2.0",
    "BSD-3-Clause",
    "BSL-1.0",
    "ISC",
    "MPL-2.0+",
    "Unicode-3.0",
    "Zlib",
];

#[derive(Deserialize)]
struct Advisories {
    advisories: Vec<Advisory>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Advisory {
    id: String,
    #[serde(rename = "crate")]
    name: String,
    /// First version that is not affected.
    fixed: Option<String>,
    /// Reason why the advisory does not apply to Falconer.
    accepted: Option<String>,
}

#[derive(Deserialize)]
struct Lock {
    package: Vec<Package>,
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    version: String,
    license: Option<String>,
}

/// Returns the numeric components of a version for comparison, ignoring any suffix after `-` or
/// `+`.
fn numbers(version: &str) -> Vec<u64> {
    let plain = version.split(['-', '+']).next().unwrap_or_default();
    plain
        .split('.')
        .map(|part| part.parse().expect("a number"))
        .collect()
}

#[test]
fn no_crate_has_a_known_vulnerability() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |file: &str| std::fs::read_to_string(root.join(file)).unwrap();
    let known: Advisories = toml::from_str(&read("tests/advisories.toml")).unwrap();
    let lock: Lock = toml::from_str(&read("Cargo.lock")).unwrap();
    for Advisory {
        id,
        name,
        fixed,
        accepted,
    } in &known.advisories
    {
        assert!(
            fixed.is_some() != accepted.is_some(),
            "{id}: either fixed or accepted"
        );
        let mut locked = lock
            .package
            .iter()
            .filter(|package| package.name == *name)
            .peekable();
        assert!(
            accepted.is_none() || locked.peek().is_some(),
            "{id}: {name} is no longer a dependency; remove this advisory"
        );
        if let Some(fixed) = fixed {
            let old = locked.find(|package| numbers(&package.version) < numbers(fixed));
            assert!(old.is_none(), "{id}: {name} has to be {fixed} or newer");
        }
    }
}

/// Returns true if every `AND` term of the licence expression has an alternative in `LICENCES`.
fn is_free(licence: &str) -> bool {
    let any = |part: &str| {
        part.trim_matches(['(', ')'])
            .split(" OR ")
            .any(|one| LICENCES.contains(&one.trim()))
    };
    licence.replace('/', " OR ").split(" AND ").all(any)
}

#[test]
fn every_licence_permits_redistribution() {
    let mut cargo = Command::new(env!("CARGO"));
    // Crates for other platforms have not been downloaded.
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    cargo.args([
        "metadata",
        "--offline",
        "--locked",
        "--format-version",
        "1",
        "--filter-platform",
        &platform,
    ]);
    let out = cargo
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(
        out.status.success(),
        "{}",
        String::from_utf8_lossy(&out.stderr)
    );
    let metadata: Metadata = serde_json::from_slice(&out.stdout).unwrap();
    let bad = |package: &&Package| !package.license.as_deref().is_some_and(is_free);
    let bad: Vec<_> = metadata
        .packages
        .iter()
        .filter(bad)
        .map(|p| (&p.name, &p.license))
        .collect();
    assert!(bad.is_empty(), "{bad:?}");
}
