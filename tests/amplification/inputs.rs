//! Handshakes and files. The list of decoders comes from the fuzz targets, of which every decoder
//! of external input has one.

use super::meter::{Findings, measure};
use falconer_auth::tls::{KeyStore, check_chain, read_store};
use falconer_config::{ConfigSources, load};
use std::path::Path;

/// The fuzz targets whose decoders these tests cover.
const COVERED: [&str; 5] = ["config", "four_letter", "identities", "requests", "server"];
/// Those that have no case. Their input is limited to a few kilobytes before it is decoded, or
/// comes from an authenticated peer, from the server that a client has chosen, or from the
/// operator's own files. The exception is `keeper_framing`, whose fuzz target checks limits.
const UNCOVERED: [&str; 15] = [
    "batch",
    "handshake",
    "keeper_framing",
    "log_files",
    "logins",
    "peer",
    "peer_frames",
    "peer_handshake",
    "replies",
    "snapshot_file",
    "superblock",
    "tree_loader",
    "zookeeper_files",
    "zookeeper_follower",
    "zookeeper_leader",
];
/// A parser builds a tree of small allocations, and is not optimised in any build.
const PARSED_BYTE: u64 = 400;
/// The keys without which a Keeper configuration is refused before its other keys are read.
const KEEPER_XML: &str = "<tcp_port>1</tcp_port><server_id>1</server_id><raft_configuration><server><id>1</id>\
    <hostname>127.0.0.1</hostname><port>2</port></server></raft_configuration>";
const KEEPER_YAML: &str = "  tcp_port: 1\n  server_id: 1\n  raft_configuration: {server: {id: 1, hostname: 127.0.0.1, port: 2}}\n";
/// The limits at which a large file may be refused.
const LIMITS: [&str; 5] = [
    "nested",
    "recursion limit",
    "max recursion depth",
    "repeats too much",
    "a key is longer",
];

#[test]
fn every_decoder_is_classified() {
    for target in Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz/fuzz_targets")
        .read_dir()
        .unwrap()
    {
        let name = target
            .unwrap()
            .file_name()
            .into_string()
            .unwrap()
            .replace(".rs", "");
        assert!(
            COVERED.contains(&&*name) || UNCOVERED.contains(&&*name),
            "{name} needs a case"
        );
    }
}

/// Returns a file of each format with `count` settings below `depth` levels, and the ways in which
/// the format repeats text.
fn configurations(
    name: &str,
    value: &str,
    depth: usize,
    count: usize,
) -> Vec<(&'static str, String)> {
    let lines = |line: &dyn Fn(usize) -> String| (0..count).map(line).collect::<String>();
    let xml = |inner: String| {
        format!(
            "<clickhouse><keeper_server>{KEEPER_XML}<{name}>{}{inner}{}</{name}></keeper_server></clickhouse>",
            "<a>".repeat(depth),
            "</a>".repeat(depth)
        )
    };
    let yaml = |inner: String| {
        format!(
            "v: &v {value}\nkeeper_server:\n{KEEPER_YAML}  ? {name}\n  : {}{inner}{}\n",
            "{a: ".repeat(depth - 1),
            "}".repeat(depth - 1)
        )
    };
    vec![
        // Each unknown key is compared with every known one, which takes a fixed but considerable
        // time.
        (
            "cfg",
            format!(
                "dataDir=/nowhere\n{name}{}={value}\n{}",
                ".a".repeat(depth),
                (0..count / 40)
                    .map(|n| format!("k{n}=1\n"))
                    .collect::<String>()
            ),
        ),
        (
            "toml",
            format!(
                "[{name}{}]\nv = \"{value}\"\n{}",
                ".a".repeat(depth),
                lines(&|n| format!("k{n} = 1\n"))
            ),
        ),
        (
            "xml",
            xml(format!(
                "<v>{value}</v>{}",
                lines(&|n| format!("<k{n}>1</k{n}>"))
            )),
        ),
        (
            "xml",
            format!(
                "<!DOCTYPE c [<!ENTITY v \"{value}\">]>{}",
                xml("&v;".repeat(count))
            ),
        ),
        (
            "xml",
            format!(
                "<clickhouse><include_from>FILE</include_from><v>{value}</v><w>{}</w>\
                 <keeper_server>{KEEPER_XML}{}</keeper_server></clickhouse>",
                "<v incl='v'/>".repeat(count),
                "<w incl='w'/>".repeat(count)
            ),
        ),
        ("yaml", yaml(format!("[{}]", "*v, ".repeat(count)))),
        (
            "yaml",
            yaml(format!("{{{}}}", lines(&|n| format!("k{n}: 1, ")))),
        ),
    ]
}

#[test]
fn no_configuration_file_is_amplified() {
    let directory = tempfile::tempdir().unwrap();
    let findings = Findings::of(|findings| {
        for large in (0..16u32).filter(|large| large.count_ones() <= 2) {
            let size = |bit: u32, size: usize| if large >> bit & 1 == 1 { size } else { 1 };
            let name = "n".repeat(size(0, 50_000));
            let value = "v".repeat(size(1, 50_000));
            let depth = size(2, 20_000);
            let count = size(3, 2000);
            for (number, (extension, text)) in configurations(&name, &value, depth, count)
                .into_iter()
                .enumerate()
            {
                let file = directory.path().join("config").with_extension(extension);
                std::fs::write(&file, text.replace("FILE", file.to_str().unwrap())).unwrap();
                let (error, usage) = measure(|| {
                    load(&ConfigSources {
                        file: Some(file),
                        ..ConfigSources::default()
                    })
                    .err()
                    .map(|error| error.to_string())
                });
                if let Some(error) = error {
                    let is_limit = large != 0 && LIMITS.iter().any(|limit| error.contains(limit));
                    // TOML has no key that is ignored. It is parsed in full before the first check.
                    let is_parsed = extension == "toml" && error.contains("unknown key");
                    assert!(
                        is_limit || is_parsed,
                        "file {number}, dimensions {large:04b}: {error:.300}"
                    );
                }
                findings.check(
                    &format!("file {number} ({extension}), dimensions {large:04b}"),
                    usage,
                    text.len(),
                    text.len() as u64 * PARSED_BYTE,
                );
            }
        }
    });
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}

fn store(name: &str) -> KeyStore {
    read_store(
        &std::fs::read(
            Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("tests/tls")
                .join(name),
        )
        .unwrap(),
        "",
    )
    .unwrap()
}

/// Clients, peers and servers have the same verifier.
#[test]
fn no_certificate_chain_is_amplified() {
    let trusted = store("constraints/root.crt");
    let own = store("constraints/false-intermediates.pem");
    let large = store("constraints/false-and-large.pem");
    let findings = Findings::of(|findings| {
        for chain in [
            &own.certificates[..2],
            &own.certificates[..10],
            &own.certificates,
            &large.certificates,
        ] {
            let (result, usage) = measure(|| {
                (0..10)
                    .map(|_| check_chain(chain, &trusted, 2_000_000_000))
                    .all(|result| result.is_err())
            });
            assert!(result, "the chain is false");
            findings.check(
                &format!("ten handshakes with {} certificates", chain.len()),
                usage,
                0,
                0,
            );
        }
    });
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}
