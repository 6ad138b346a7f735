//! Keeps the generated reference pages equal to the code, and checks what they say about each
//! zoo.cfg key by loading a file with that key. `UPDATE=1 cargo test --test main config_reference`
//! rewrites the pages.
//!
//! zookeeper_keys.txt has the page's headings and keys: those in ZooKeeper's administrator's guide,
//! those that the classes of ZooKeeper 3.9 and 3.10 read, and Falconer's own.

use falconer_config::settings_reference::settings_by_subject;
use falconer_config::zoo_reference::{property_exceptions, zoo_key_table};
use falconer_config::{
    ConfigError, ConfigSources, LoadOptions, LoadedSettings, SETTINGS, load_with,
};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::TempDir;

const PEERS: &str =
    "server.1=127.0.0.1:11:12\nserver.2=127.0.0.1:21:22\nserver.3=127.0.0.1:31:32\n";
const CLIENT_TLS: &str = "secureClientPort=2281\nssl.keyStore.location=tests/tls/server.pem\n\
    ssl.trustStore.location=tests/tls/ca.pem\n";
const PEER_TLS: &str = "sslQuorum=true\nssl.quorum.keyStore.location=tests/tls/server.pem\n\
    ssl.quorum.trustStore.location=tests/tls/ca.pem\n";
const LEARNERS: &str = "learnerQuorumPort=2\nlearnerElectionPort=3\nzookeeperPasswords=true\n";

/// Compares the generated part of a page with `wanted`, or with `UPDATE` set rewrites it.
fn assert_current(name: &str, marker: &str, wanted: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("docs/reference")
        .join(name);
    let start = format!("<!-- {marker}: written by a test -->\n");
    let end = format!("\n<!-- end of {marker} -->\n");
    let page = std::fs::read_to_string(&path).unwrap();
    let (head, rest) = page.split_once(&start).expect("the start mark");
    let (found, tail) = rest.split_once(&end).expect("the end mark");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, format!("{head}{start}{wanted}{end}{tail}")).unwrap();
    } else {
        assert_eq!(
            found, wanted,
            "UPDATE=1 cargo test --test main config_reference rewrites {name}"
        );
    }
}

/// Returns the headings of zookeeper_keys.txt, each with its keys.
fn key_groups() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    let groups = include_str!("zookeeper_keys.txt").split("# ").skip(1);
    groups.map(|group| {
        let (heading, keys) = group.split_once('\n').unwrap();
        (heading, keys.split_whitespace().collect())
    })
}

fn all_keys() -> Vec<&'static str> {
    key_groups().flat_map(|(_, keys)| keys).collect()
}

/// Returns the generated part of zoo-cfg.md.
fn zoo_tables() -> String {
    let mut text = String::new();
    for (heading, keys) in key_groups() {
        let table = zoo_key_table(keys).expect("a key that the server knows");
        if !table.is_empty() {
            text += &format!("\n## {heading}\n\n{table}");
        }
    }
    text + "\n## Keys as system properties\n\n\
        A key also works as a [system property](../operating/configure.md#java-system-properties) \
        with the prefix `zookeeper.`. The exceptions are those of ZooKeeper:\n\n"
        + &property_exceptions(&all_keys())
}

#[test]
fn the_page_of_settings_is_current() {
    assert_current("settings.md", "settings", &settings_by_subject());
}

#[test]
fn the_page_of_zoo_cfg_keys_is_current() {
    let keys = all_keys();
    for setting in SETTINGS.iter().filter(|setting| !setting.zoo.is_empty()) {
        let key = setting.zoo;
        assert!(keys.contains(&key), "zookeeper_keys.txt lacks {key}");
    }
    assert_current("zoo-cfg.md", "keys", &zoo_tables());
}

/// A directory for a zoo.cfg and the files that its keys name. `DIR` in a text stands for its path.
struct ConfigDir(TempDir);

impl ConfigDir {
    fn new() -> ConfigDir {
        let dir = ConfigDir(TempDir::new().unwrap());
        dir.write("myid", "1\n");
        dir.write("secret", &"s".repeat(32));
        dir.write("members", PEERS);
        dir.write(
            "jaas.conf",
            "Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_a=\"b\"; };",
        );
        dir
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        let text = text.replace("DIR", self.0.path().to_str().unwrap());
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    }

    /// Loads `lines` in strict mode, in which an unknown key is an error.
    fn load(&self, lines: &str) -> Result<LoadedSettings, ConfigError> {
        self.write(
            "zoo.cfg",
            &format!("dataDir=DIR\nclientPort=2181\n{lines}\n"),
        );
        let sources = ConfigSources {
            file: Some(self.0.path().join("zoo.cfg")),
            ..ConfigSources::default()
        };
        let options = LoadOptions {
            strict: true,
            ..LoadOptions::default()
        };
        load_with(&sources, &options)
    }
}

/// Returns the lines without which `key` is invalid or has no effect.
fn context(key: &str) -> String {
    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| key.starts_with(prefix));
    match key {
        "server.1" | "group.1" | "peerSecretFile" => PEERS.into(),
        "weight.1" => format!("{PEERS}group.1=1:2:3\n"),
        "enforce.auth.enabled" => "enforce.auth.schemes=digest\n".into(),
        "enforce.auth.schemes" => "enforce.auth.enabled=true\n".into(),
        "sessionRequireClientSASLAuth" => "java.security.auth.login.config=DIR/jaas.conf\n".into(),
        "admin.needClientAuth" => format!("{CLIENT_TLS}admin.forceHttps=true\n"),
        "admin.portUnification" | "admin.forceHttps" | "client.portUnification" => {
            CLIENT_TLS.into()
        }
        "ssl.server.trustStore.location" => CLIENT_TLS.into(),
        _ if has_prefix(&["ssl.server."]) => {
            format!("{CLIENT_TLS}ssl.server.trustStore.location=tests/tls/ca.pem\n")
        }
        "portUnification" => format!("{PEERS}{PEER_TLS}peerSecretFile=DIR/secret\n"),
        _ if has_prefix(&["ssl.quorum.", "sslQuorum"]) => format!("{PEERS}{PEER_TLS}"),
        _ if has_prefix(&["ssl.", "secureClientPort", "X509"]) => CLIENT_TLS.into(),
        _ if has_prefix(&["quorum.auth."]) => PEERS.into(),
        "learnerQuorumPort" | "learnerElectionPort" | "learnerAddress" | "learnersAllowed" => {
            format!("{PEERS}{LEARNERS}")
        }
        _ => String::new(),
    }
}

/// Values of which every honoured key accepts one that differs from its default.
const VALUES: &[&str] = &[
    "true",
    "false",
    "yes",
    "7777",
    "500",
    "127.0.0.2",
    "digest",
    "want",
    "ruok",
    "SHA-256",
    "TLSv1.3",
    "TLS_AES_256_GCM_SHA384",
    "CN=super",
    "super:D/InIHSb7yEEbrWz8b9l71RjZJU=",
    "RULE:[1:$1]",
    "/other",
    "DIR/secret",
    "DIR/members",
    "DIR/jaas.conf",
    "tests/tls/server.pem",
    "tests/tls/ca.pem",
    "tests/tls/revocations.pem",
    "127.0.0.1:41:42",
    "1:2:3",
    "org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
    "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
];

/// Returns whether some value of `key` changes `setting`.
fn can_set(dir: &ConfigDir, key: &str, setting: &str) -> bool {
    let own_line = format!("{key}=");
    let context = context(key);
    let others: Vec<&str> = context
        .lines()
        .filter(|line| !line.starts_with(&own_line))
        .collect();
    // The other lines may be invalid without this key.
    let before = dir.load(&others.join("\n")).or_else(|_| dir.load(""));
    let before = before.unwrap().config;
    VALUES.iter().any(|value| {
        let Ok(after) = dir.load(&format!("{context}{key}={value}")) else {
            return false;
        };
        let changed = before.changed_settings(&after.config);
        match setting {
            "ensemble.servers" => before.to_toml() != after.config.to_toml(),
            _ => changed.contains(&setting),
        }
    })
}

fn is_honoured(dir: &ConfigDir, key: &str, details: &str) -> bool {
    if key == "peerType" {
        let loaded = dir.load(&format!("{PEERS}peerType=observer")).unwrap();
        return loaded.warnings.concat().contains("ignoring peerType");
    }
    let setting = details.split('`').nth(1).expect("the name of a setting");
    can_set(dir, key, setting)
}

/// Returns whether `key` changes nothing, and causes exactly the warning with `reason`, or none.
fn is_ignored(dir: &ConfigDir, key: &str, reason: Option<&str>) -> bool {
    let before = dir.load("").unwrap();
    ["true", "false"].iter().all(|value| {
        let Ok(after) = dir.load(&format!("{key}={value}")) else {
            return false;
        };
        let added: Vec<String> = after
            .warnings
            .iter()
            .filter(|warning| !before.warnings.contains(warning))
            .map(|warning| format!("{warning}.").to_lowercase())
            .collect();
        let is_reported = match (reason, &added[..]) {
            (Some(reason), [warning]) => {
                warning.ends_with(&format!("{key}: no effect, {reason}").to_lowercase())
            }
            (None, []) => true,
            _ => false,
        };
        is_reported && before.config.to_toml() == after.config.to_toml()
    })
}

/// Returns whether `key` prevents startup, except with the value that `details` names.
fn is_refused(dir: &ConfigDir, key: &str, details: &str) -> bool {
    let harmless = match details.strip_prefix("Unless it is `") {
        Some(rest) => rest.split('`').next().unwrap(),
        None => "",
    };
    let load = |value: &str| dir.load(&format!("{}{key}={value}", context(key)));
    let is_named = |error: ConfigError| error.to_string().contains(key);
    load(harmless).is_ok() && load("true").is_err_and(is_named)
}

#[test]
fn every_zoo_cfg_key_is_treated_as_its_row_says() {
    let dir = ConfigDir::new();
    let mut checked = Vec::new();
    let mut wrong = Vec::new();
    let mut record = |key: &str, is_true: bool| {
        checked.push(key.to_owned());
        if !is_true {
            wrong.push(key.to_owned());
        }
    };

    for setting in SETTINGS.iter().filter(|setting| !setting.zoo.is_empty()) {
        record(setting.zoo, can_set(&dir, setting.zoo, setting.key));
    }
    for row in zoo_tables().lines().filter(|row| row.starts_with("| `")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let details = cells[3];
        for key in cells[1].split('`').skip(1).step_by(2) {
            let is_true = match cells[2] {
                "Honoured" => is_honoured(&dir, key, details),
                "Ignored" => is_ignored(&dir, key, Some(details)),
                "Ignored silently" => is_ignored(&dir, key, None),
                "Refused" => is_refused(&dir, key, details),
                other => panic!("unknown treatment: {other}"),
            };
            record(key, is_true);
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");

    // Each key has exactly one row, on one of the two pages.
    let mut keys = all_keys();
    keys.sort_unstable();
    checked.sort_unstable();
    assert!(keys.len() > 250);
    assert_eq!(checked, keys);
}
