//! The settings of limits.

use super::load_text;
use falconer_config::SETTINGS;
use falconer_core::shard::rates::RateScope;

#[test]
fn limits_in_toml() {
    let text = "[limits]\nsessions_max = 5\nunparsed_bytes_max = 65_536\nacl_entries_max = 7\nwatches_per_shard_max = 9\ntree_bytes_max = 1_000_000_000_000\n";
    let limits = load_text("f.toml", text).unwrap().config.limits;
    assert_eq!(
        (
            limits.sessions_max,
            limits.unparsed_bytes_max,
            limits.acl_entries_max,
            limits.watches_per_shard_max
        ),
        (5, 65_536, 7, 9)
    );
    assert_eq!(limits.tree_bytes_max, 1_000_000_000_000);
    let refused = load_text("f.toml", "[limits]\nacl_bytes_max = 2_000_000\n")
        .unwrap_err()
        .to_string();
    assert!(refused.contains("allowed: 64 to 1048576"), "{refused}");
}

#[test]
fn rate_limits_have_one_scope() {
    let text = "[[limits.rates]]\naddress = \"10.0.0.0/8\"\nwrites_per_s = 5\n\
                [[limits.rates]]\nidentity = \"digest:bob:x\"\nrequests_per_s = 1\n[[limits.rates]]\npath = \"/a\"\nbytes_per_s = 9\n";
    let config = load_text("f.toml", text).unwrap().config;
    let whose: Vec<RateScope> = config
        .limits
        .rates
        .iter()
        .map(|rate| rate.whose.clone())
        .collect();
    assert_eq!(
        whose,
        [
            RateScope::Address("10.0.0.0/8".into()),
            RateScope::Identity("digest".into(), "bob:x".into()),
            RateScope::Path("/a".into())
        ]
    );
    assert_eq!(
        load_text("again.toml", &config.to_toml()).unwrap().config,
        config
    );
    for (text, wanted) in [
        (
            "address = \"10.0.0.0/40\"\nwrites_per_s = 5",
            "f.toml:2: limits.rates.address: bad value \"10.0.0.0/40\", allowed: an IP address",
        ),
        (
            "path = \"/a\"\nwrites_per_s = 0",
            "f.toml:3: limits.rates.writes_per_s: bad value \"0\", allowed: 1 to",
        ),
        (
            "path = \"/a\"\nwrites = 1",
            "f.toml:3: unknown key \"limits.rates.writes\"",
        ),
        (
            "writes_per_s = 1",
            "f.toml:1: limits.rates: exactly one of address, identity and path",
        ),
        (
            "path = \"/a\"",
            "f.toml:1: limits.rates: requests_per_s, writes_per_s or bytes_per_s is missing",
        ),
    ] {
        let line = load_text("f.toml", &format!("[[limits.rates]]\n{text}\n"))
            .unwrap_err()
            .to_string();
        assert!(line.contains(wanted), "{line}");
    }
}

/// Every limit setting is in the limits reference, or beside its symptom in troubleshooting. Every
/// metric that counts how often a limit was reached is in the metrics reference.
#[test]
fn every_limit_is_in_the_manual() {
    let table = concat!(
        include_str!("../../docs/reference/limits.md"),
        include_str!("../../docs/operating/troubleshooting.md"),
        include_str!("../../docs/monitoring/README.md"),
    );
    let keys = SETTINGS.iter().map(|s| s.key).filter(|key| {
        key.starts_with("limits.") || key.starts_with("client.") && key.ends_with("_max")
    });
    let missing: Vec<&str> = keys
        .filter(|key| !table.contains(&format!("`{key}`")))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
    let counters = falconer_core::shard::ShardCounters {
        large_requests_rejected: 7,
        receive_pauses: 7,
        partial_requests_closed: 7,
        watchers_closed: 7,
        readers_closed: 7,
        sessions_refused: 7,
        watches_refused: 7,
        writes_refused_system_error: 7,
        writes_refused_bad_arguments: 7,
        writes_refused_invalid_acl: 7,
        writes_refused_quota_exceeded: 7,
        ..Default::default()
    };
    let stats = falconer_admin::ServerStats {
        shards: falconer_core::shard::ShardReport {
            counters,
            unparsed_bytes: 7,
            queued_bytes: 7,
            ..Default::default()
        },
        ..Default::default()
    };
    let names: Vec<String> = falconer_admin::metrics::plain(&stats)
        .into_iter()
        .filter(|(name, value)| name.starts_with("falconer_") && value == "7")
        .map(|(name, _)| format!("`{name}`"))
        .collect();
    assert_eq!(
        (
            names.len(),
            names.iter().find(|name| !table.contains(*name))
        ),
        (12, None)
    );
}
