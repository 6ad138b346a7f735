//! Loads configurations in Keeper's formats. `tests/interop/clickhouse/test_keeper.py` starts
//! servers from them.

use crate::{ConfigSources, LoadOptions, LoadedSettings, load_with};

const XML: &str = "<?xml version=\"1.0\"?>
<yandex>
  <logger><level>trace</level></logger>
  <keeper_server>
    <tcp_port>9181</tcp_port>
    <server_id>0</server_id> <!-- café -->
    <storage_path>/nowhere</storage_path>
    <coordination_settings><quorum_reads>1</quorum_reads><force_sync>true</force_sync><snapshots_to_keep>9</snapshots_to_keep></coordination_settings>
    <raft_configuration><server><id>0</id><hostname>localhost</hostname><port>9234</port></server></raft_configuration>
  </keeper_server>
</yandex>
";

const YAML: &str = "---
openSSL: {}
keeper_server:
  tcp_port: 9181
  server_id: &id \"0\" # café
  superdigest:
  storage_path: /nowhere
  coordination_settings: {quorum_reads: true}
  raft_configuration:
    server:
    - id: *id
      hostname: localhost
      port: 9234
";

/// Loads the first file. `DIR/` in a file stands for their directory, which messages omit.
fn load(files: &[(&str, &[u8])]) -> Result<LoadedSettings, String> {
    let dir = tempfile::tempdir().unwrap();
    let prefix = format!("{}/", dir.path().display());
    for (name, bytes) in files {
        std::fs::create_dir_all(dir.path().join(name).parent().unwrap()).unwrap();
        std::fs::write(
            dir.path().join(name),
            str::from_utf8(bytes)
                .map_or(bytes.to_vec(), |text| text.replace("DIR/", &prefix).into()),
        )
        .unwrap();
    }
    let sources = ConfigSources {
        file: Some(dir.path().join(files[0].0)),
        ..ConfigSources::default()
    };
    load_with(&sources, &LoadOptions::default())
        .map_err(|error| error.to_string().replace(&prefix, ""))
}

fn printed(loaded: &LoadedSettings) -> String {
    loaded.config.to_toml()
}

fn with_override(yaml: &str) -> Result<LoadedSettings, String> {
    load(&[("k.xml", XML.as_bytes()), ("k.d/o.yaml", yaml.as_bytes())])
}

#[test]
fn both_formats_bring_keepers_defaults_in_any_encoding() {
    let loaded = with_override("# nothing").unwrap();
    let config = &loaded.config;
    let expected = printed(&loaded);
    assert_eq!(
        (
            config.session.timeout_ms_min,
            config.session.timeout_ms_max,
            config.client.frame_bytes_max
        ),
        (10_000, 100_000, 65 << 20)
    );
    assert!(
        config.replication.linearizable_reads
            && config.admin.four_letter_words.allows(*b"lgif")
            && loaded.config.keeper.enabled
    );
    assert_eq!(
        (config.data.dir.to_str(), config.data.log_dir.to_str()),
        (Some("/nowhere/snapshots"), Some("/nowhere/logs"))
    );
    assert!(
        matches!(&loaded.warnings[..], [only] if only.ends_with("without effect: coordination_settings.snapshots_to_keep, logger"))
    );
    assert_eq!(
        printed(&load(&[("again.toml", expected.as_bytes())]).unwrap()),
        expected
    );
    for (name, text) in [("k.XML", XML), ("k.yml", YAML)] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows
            .replace("?>", " encoding=\"UTF-16\"?>")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        let latin1: Vec<u8> = text.trim_end().chars().map(|c| c as u8).collect();
        for bytes in [text.as_bytes(), windows.as_bytes(), &utf16, &latin1] {
            assert_eq!(printed(&load(&[(name, bytes)]).unwrap()), expected);
        }
    }
}

#[test]
fn files_merge_in_path_order_and_references_are_resolved() {
    let files: [(&str, &[u8]); 7] = [
        ("k.xml", XML.as_bytes()),
        ("conf.d/z.conf", b"<clickhouse><max_connections>1</max_connections><include_from>DIR/more.xml</include_from></clickhouse>"),
        ("k.d/a.yaml", b"max_connections: 2\nkeeper_server: {coordination_settings: {'@remove': 1}, tcp_port: {'@from_env': UNSET_PORT, '#text': 7}}"),
        ("k.d/b.yaml", b"keeper_server: {raft_configuration: {server: [{port: 5}, {'@incl': second}]}, availability_zone: {value: {'@from_env': CARGO_PKG_NAME}}}"),
        ("k.d/.hidden.xml", b"<"),
        ("k.d/a.xml~", b"<"),
        ("more.xml", b"<clickhouse><second><id>1</id><hostname>::1</hostname><port>6</port><can_become_leader>0</can_become_leader></second></clickhouse>"),
    ];
    let LoadedSettings { config, .. } = load(&files).unwrap();
    assert_eq!(
        (
            config.client.connections_max,
            config.client.port,
            config.replication.linearizable_reads
        ),
        (2, 7, false)
    );
    assert_eq!(
        config.keeper.availability_zone,
        std::env::var("CARGO_PKG_NAME").ok()
    );
    let servers: Vec<_> = config
        .ensemble
        .unwrap()
        .servers
        .iter()
        .map(|server| (server.id, server.peer_port, server.observer))
        .collect();
    assert_eq!(servers, [(0, 5, false), (1, 6, true)]);
}

#[test]
fn the_default_directories_are_those_that_keeper_has_used() {
    let yaml = YAML.replace("  storage_path: /nowhere\n", "") + "path: DIR/lib";
    let files = [
        ("k.yaml", yaml.as_bytes()),
        ("lib/coordination/snapshots/x", b""),
        ("lib/snapshots/x", b""),
    ];
    for (count, expected) in [
        (1, "lib/snapshots"),
        (2, "lib/coordination/snapshots"),
        (3, "lib/snapshots"),
    ] {
        assert!(
            load(&files[..count])
                .unwrap()
                .config
                .data
                .dir
                .ends_with(expected),
            "{count}"
        );
    }
}

#[test]
fn falconers_own_settings_override_keepers() {
    let LoadedSettings { config, .. } =
        with_override("falconer: {data: {dir: /other}, feed: {enabled: false}}").unwrap();
    assert_eq!(
        (
            config.data.log_dir.to_str(),
            config.feed.enabled,
            config.feed.retention_mb
        ),
        (Some("/other"), false, 1024)
    );
}

#[test]
fn the_zone_comes_from_placement_unless_keeper_server_has_one() {
    let zone = |yaml: &str| {
        let files: [(&str, &[u8]); 3] = [
            ("k.xml", XML.as_bytes()),
            ("k.d/o.yaml", yaml.as_bytes()),
            ("zone", b"west\n"),
        ];
        load(&files)
            .unwrap()
            .config
            .keeper
            .availability_zone
            .unwrap()
    };
    assert_eq!(zone("placement: {availability_zone: north}"), "north");
    assert_eq!(
        zone("placement: {availability_zone_from_file: DIR/zone}"),
        "west"
    );
    assert_eq!(
        zone(
            "placement: {availability_zone: north}\nkeeper_server: {availability_zone: {value: south}}"
        ),
        "south"
    );
}

#[test]
fn xml_may_have_any_name() {
    let expected = printed(&load(&[("k.xml", XML.as_bytes())]).unwrap());
    for name in ["k.conf", "k.cfg", "keeper"] {
        assert_eq!(printed(&load(&[(name, XML.as_bytes())]).unwrap()), expected);
    }
}

#[test]
fn a_doctype_is_accepted_and_external_entities_stay_unread() {
    for (doctype, port, expected) in [
        ("", "7", 7),
        ("SYSTEM 'DIR/digit'", "7", 7),
        (
            "[<!ELEMENT a ANY><!ENTITY p '&q;1'><!ENTITY q '7'>]",
            "&p;",
            71,
        ),
        ("[<!ENTITY p SYSTEM 'DIR/digit'>]", "7&p;", 7),
    ] {
        let xml = XML
            .replace("<yandex>", &format!("<!DOCTYPE yandex {doctype}><yandex>"))
            .replace("9181", port);
        let loaded = load(&[("k.xml", xml.as_bytes()), ("digit", b"5")]).unwrap();
        assert_eq!(loaded.config.client.port, expected, "{doctype}");
    }
}

#[test]
fn nested_references_cannot_multiply_without_bound() {
    let level = |n: usize| format!("<a{n}><x incl='a{m}'/><y incl='a{m}'/></a{n}>", m = n + 1);
    let levels: String = (0..30).map(level).collect();
    let includes = format!("<clickhouse>{levels}<a30>1</a30></clickhouse>");
    let load_from = |first: &str| {
        let yaml = format!("include_from: DIR/i.xml\nkeeper_server: {{a: {{'@incl': {first}}}}}");
        load(&[
            ("k.xml", XML.as_bytes()),
            ("k.d/o.yaml", yaml.as_bytes()),
            ("i.xml", includes.as_bytes()),
        ])
    };
    load_from("a22").unwrap();
    assert!(load_from("a0").unwrap_err().contains("repeats too much"));
}

#[test]
fn the_default_admin_port_yields_to_keepers_http_ports() {
    for (yaml, expected) in [
        ("keeper_server: {http_control: {port: 8080}}", 0),
        ("prometheus: {port: 8080}\nlisten_host: 0.0.0.0", 0),
        ("prometheus: {port: 8080}\nlisten_host: 127.0.0.2", 8080),
        ("prometheus: {port: 8080}\nfalconer: {admin: {port: 9}}", 9),
        ("prometheus: {port: 9363}", 8080),
    ] {
        let loaded = with_override(yaml).unwrap();
        assert_eq!(loaded.config.admin.port, expected, "{yaml}");
    }
}

#[test]
fn s3_snapshot_has_a_warning_of_its_own() {
    let warnings =
        with_override("keeper_server: {s3_snapshot: {endpoint: a, secret_access_key: hunter2}}")
            .unwrap()
            .warnings;
    assert!(
        warnings[0].contains("nothing is uploaded") && !warnings[1].contains("s3_snapshot"),
        "{warnings:?}"
    );
}

#[test]
fn mistakes_and_unsafe_keys_stop_the_start() {
    let laughs: String = (1..40)
        .map(|n| format!("a{n}: &a{n} [*a{m}, *a{m}]\n", m = n - 1))
        .collect();
    let cases = [
        (
            "keeper_server:\n  client_password: hunter2",
            "o.yaml:2: client_password is not supported",
        ),
        (
            "keeper_server: {client_password_sha256_hex: hunter2}",
            "would admit any client",
        ),
        (
            "keeper_server: {superdigest: hunter2}",
            "superdigest: bad value",
        ),
        (
            "keeper_server: {coordination_settings: {check_node_acl_on_remove: 1}}",
            "would weaken access control",
        ),
        (
            "keeper_server: {log_storage_disk: s3}",
            "would hide the data",
        ),
        (
            "keeper_server: {raft_configuration: {secure: true}}",
            "needs openSSL.server.certificateFile",
        ),
        (
            "keeper_server: {raft_configuration: {'@replace': 1}}",
            "lists no server",
        ),
        (
            "keeper_server: {raft_configuration: {server: {'@replace': 1, id: 0}}}",
            "server has no hostname",
        ),
        (
            "keeper_server: {raft_configuration: {server: [{hostname: a}, {id: 1, hostname: b, port: 1}]}}",
            "peers must authenticate",
        ),
        (
            "keeper_server: {raft_configuration: {server: {start_as_follower: true}}}",
            "every server in raft_configuration has start_as",
        ),
        (
            "keeper_server: {raft_configuration: {server: {id: [0, 1]}}}",
            "id appears twice",
        ),
        (
            "keeper_server: {raft_configuration: {server: [{}, {id: 1, hostname: 192.0.2.1, port: 1}]}}",
            "server 0 is at localhost",
        ),
        (
            "keeper_server: {server_id: 4}",
            "sets the server ID to 4, but the listed servers are 0",
        ),
        ("keeper_server: {server_id: ''}", "server_id is missing"),
        (
            "keeper_server: {server_id: {'@from_env': UNSET_ID}}",
            "server_id needs the environment variable UNSET_ID",
        ),
        (
            "keeper_server: {server_id: {'@from_zk': /id}}",
            "uses from_zk",
        ),
        (
            "keeper_server: {tcp_port: 70000}",
            "tcp_port: bad value \"70000\", allowed: 0 to 65535",
        ),
        ("prometheus: {endpoint: '/{a'}", "endpoint: bad value"),
        (
            "falconer: {threads: {shard: 2}}",
            "did you mean \"threads.shards\"",
        ),
        ("a:\n\tb: [1", "o.yaml:2: invalid YAML"),
        ("- a: 1", "expected keys with values"),
        ("a: 1\n---\nb: 2", "expected one document"),
        ("a: &a [*a]", "an alias is recursive"),
        (&format!("a0: &a0 x\n{laughs}"), "repeats too much"),
        (&"- ".repeat(200), "nested more than"),
    ];
    for (yaml, expected) in cases {
        let error = with_override(yaml).unwrap_err();
        assert!(
            error.contains(expected) && !error.contains("hunter2") && !error.contains('\n'),
            "{yaml}: {error}"
        );
    }
    let cases = [
        ("", "k.xml:1: invalid XML"),
        (
            &XML.replace("</tcp_port>", "</tcp>"),
            "k.xml:5: invalid XML",
        ),
        (&XML[..100], "invalid XML"),
        (
            "<clickhouse><password>a&hunter2;</password></clickhouse>",
            "write & as &amp;",
        ),
        (
            "<clickhouse><password>a<hunter2>b</password></clickhouse>",
            "does not match the open element",
        ),
        (
            "<clickhouse><password>a<hunter2:b/></password></clickhouse>",
            "namespace prefix",
        ),
        ("<config/>", "must be <clickhouse>"),
        (&"<a>".repeat(100_000), "k.xml:1: "),
    ];
    for (xml, expected) in cases {
        let error = load(&[("k.xml", xml.as_bytes())]).unwrap_err();
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{error}"
        );
    }
}
