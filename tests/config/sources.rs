//! TOML files, profiles and flags, and their precedence.

use super::{error, load_text, write, zoo};
use falconer_config::{ConfigSources, Pinning, PipelinePlacement, SettingFlag, Settings, load};
use std::path::Path;
use tempfile::TempDir;

#[test]
fn defaults_apply_without_a_file() {
    let config = Settings::default();
    assert_eq!(config.client_address().to_string(), "127.0.0.1:2181");
    assert_eq!(
        (config.data.dir.as_path(), config.data.log_dir.as_path()),
        (Path::new("./falconer-data"), Path::new("./falconer-data"))
    );
    assert_eq!(
        (config.session.timeout_ms_min, config.session.timeout_ms_max),
        (4000, 40_000)
    );
    assert!(config.features.extended_types && !config.client.limit_loopback);
    assert_eq!(
        (
            config.threads.shards,
            config.admin.four_letter_words.to_string()
        ),
        (None, "srvr".into())
    );
}

#[test]
fn toml_sections_and_types() {
    let text = "[client]\nport = 2_182\naddress = \"::1\"\n[threads]\npinning = \"0, 2-3\"\npipeline = \"dedicated\"\n\
                [session]\ntick_time_ms = 500\n[log]\nlevel = \"debug\"\n[admin]\nfour_letter_words = \"*\"\n";
    let config = load_text("falconer.toml", text).unwrap().config;
    assert_eq!(config.client_address().to_string(), "[::1]:2182");
    assert_eq!(
        (config.threads.pinning, config.threads.pipeline),
        (Pinning::Cpus(vec![0, 2, 3]), PipelinePlacement::Dedicated)
    );
    assert_eq!(
        (config.threads.shards, config.session.timeout_ms_max),
        (None, 10_000)
    );
    // A section header identifies TOML regardless of the file extension.
    assert_eq!(
        load_text("falconer.conf", "# x\n  [client]\nport = 2182\n")
            .unwrap()
            .config
            .client
            .port,
        2182
    );
}

#[test]
fn errors_in_toml_are_reported() {
    let cases = [
        (
            "[client]\nport = \"2181\"\n",
            "f.toml:2: client.port: bad value \"2181\", allowed: 0 to 65535; remove the quotes",
        ),
        (
            "[client]\nport = 0x10\n",
            "f.toml:2: client.port: bad value \"0x10\", allowed: 0 to 65535",
        ),
        (
            "[client]\nport = -1\n",
            "f.toml:2: client.port: bad value \"-1\", allowed: 0 to 65535",
        ),
        (
            "[client]\n\nprot = 1\n",
            "f.toml:3: unknown key \"client.prot\", did you mean \"client.port\"?",
        ),
        (
            "[server]\nport = 1\n",
            "f.toml:2: unknown key \"server.port\", did you mean \"client.port\"?",
        ),
        ("[frob]\n", "f.toml:1: unknown key \"frob\""),
        (
            "port = 1\n",
            "f.toml:1: unknown key \"port\", did you mean \"client.port\"?",
        ),
        ("[client]\nport = \n", "f.toml:2: "),
        ("[client]\nport = 1\nport = 2\n", "f.toml:3: "),
        ("[client.port]\nx = 1\n", "f.toml:1: client.port: bad value"),
        (
            "[features]\nskip_acl = \"yes\"\n",
            "f.toml:2: features.skip_acl: bad value \"yes\", allowed: true or false",
        ),
        (
            "[threads]\npinning = \"3-1\"\n",
            "f.toml:2: threads.pinning: bad value \"3-1\", allowed: \"auto\", \"none\", or cores like",
        ),
        (
            "[threads]\npinning = \"1\"\nshards = 2\n",
            "f.toml:2: threads.pinning lists 1 cores for 2 threads",
        ),
        (
            "[threads]\nshards = 257\n",
            "f.toml:2: threads.shards: bad value \"257\", allowed: 0 to 256",
        ),
        (
            "[log]\nlevel = \"loud\"\n",
            "f.toml:2: log.level: bad value \"loud\", allowed: off, error, warn, info, debug or trace",
        ),
        (
            "[admin]\nfour_letter_words = \"stats\"\n",
            "f.toml:2: admin.four_letter_words: bad value \"stats\", allowed: \"*\", or comma-separated commands from apiv",
        ),
    ];
    for (text, want) in cases {
        let line = error("f.toml", text);
        assert!(line.starts_with(want), "{line}\nwanted\n{want}");
    }
}

#[test]
fn unusable_files() {
    let missing = load(&ConfigSources {
        file: Some("/nowhere/zoo.cfg".into()),
        ..ConfigSources::default()
    })
    .unwrap_err()
    .to_string();
    assert!(
        missing.starts_with("/nowhere/zoo.cfg: cannot be read: No such file"),
        "{missing}"
    );
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("f.toml");
    std::fs::write(&path, b"[data]\n# \xff\n").unwrap();
    let line = load(&ConfigSources {
        file: Some(path),
        ..ConfigSources::default()
    })
    .unwrap_err()
    .to_string();
    assert!(
        line.ends_with("f.toml:2: not UTF-8 text; save the file as UTF-8"),
        "{line}"
    );
    let line = load(&ConfigSources {
        profile: Some("fast".into()),
        ..ConfigSources::default()
    })
    .unwrap_err()
    .to_string();
    assert_eq!(
        line,
        "--profile: \"fast\" is neither a profile (default, throughput, latency, small, paranoid) nor a file"
    );
}

#[test]
fn flags_override_the_file_and_the_file_overrides_the_profile() {
    let dir = TempDir::new().unwrap();
    let profile = write(
        &dir,
        "mine.toml",
        "[client]\nport = 1\nbacklog = 2\nconnections_max = 3\n",
    );
    let file = write(&dir, "f.toml", "[client]\nport = 4\nbacklog = 5\n");
    let flags = vec![SettingFlag {
        name: "--client-port",
        key: "client.port",
        value: "6".into(),
    }];
    let config = load(&ConfigSources {
        profile: Some(profile.to_str().unwrap().into()),
        file: Some(file),
        flags,
    })
    .unwrap()
    .config;
    assert_eq!(
        (
            config.client.port,
            config.client.backlog,
            config.client.connections_max
        ),
        (6, 5, 3)
    );
    let flags = vec![SettingFlag {
        name: "--shards",
        key: "threads.shards",
        value: "999".into(),
    }];
    let line = load(&ConfigSources {
        flags,
        ..ConfigSources::default()
    })
    .unwrap_err()
    .to_string();
    assert_eq!(
        line,
        "--shards: threads.shards: bad value \"999\", allowed: 0 to 256"
    );
}

#[test]
fn profiles_load_and_default_changes_nothing() {
    let with = |name: &str| {
        load(&ConfigSources {
            profile: Some(name.into()),
            ..ConfigSources::default()
        })
        .unwrap()
        .config
    };
    assert_eq!(with("default"), Settings::default());
    assert_eq!(
        (with("small").threads.shards, with("small").threads.pinning),
        (Some(1), Pinning::None)
    );
    for name in ["throughput", "latency", "small", "paranoid"] {
        assert_ne!(with(name), Settings::default(), "{name}");
    }
}

#[test]
fn a_file_names_the_profile_that_it_overrides() {
    let text = "tuning.profile = \"throughput\"\nclient.backlog = 7\n";
    let config = load_text("f.toml", text).unwrap().config;
    assert_eq!(
        (config.tuning.snapshot_spacing, config.client.backlog),
        (4, 7)
    );
    assert_eq!(
        load_text("again.toml", &config.to_toml()).unwrap().config,
        config
    );
    let from_zoo = zoo("dataDir=/d\nclientPort=1\ntuning.profile=throughput\n");
    assert_eq!(from_zoo.tuning.snapshot_spacing, 4);
    let unknown = load_text("f.toml", "tuning.profile = \"fast\"\n").unwrap_err();
    assert!(unknown.to_string().starts_with("tuning.profile: \"fast\""));
}

#[test]
fn a_profile_that_names_another_gets_a_warning() {
    let dir = TempDir::new().unwrap();
    let profile = write(&dir, "mine.toml", "tuning.profile = \"throughput\"\n");
    let loaded = load_text("f.toml", &format!("tuning.profile = {profile:?}\n")).unwrap();

    assert_eq!(loaded.config.tuning.snapshot_spacing, 1);
    let warning = format!(
        "{}: tuning.profile has no effect in a profile",
        profile.display()
    );
    assert_eq!(loaded.warnings, [warning]);
}

#[test]
fn the_output_of_check_round_trips() {
    let text = "dataDir=/a b\\\\\"c\nclientPort=1\nskipACL=yes\nDigestAuthenticationProvider.superDigest=super:hunter2\n";
    let config = zoo(text);
    let printed = config.to_toml();
    assert!(
        printed.contains("# super_digest is set\n")
            && !printed.contains("hunter2")
            && !format!("{config:?}").contains("hunter2")
    );
    let mut again = load_text("again.toml", &printed).unwrap().config;
    again.digest_auth.super_digest = config.digest_auth.super_digest.clone();
    assert_eq!(again, config);
    assert_eq!(
        load_text("again.toml", &Settings::default().to_toml())
            .unwrap()
            .config,
        Settings::default()
    );
}
