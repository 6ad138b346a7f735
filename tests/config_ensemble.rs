//! Tests of ensemble configuration: zoo.cfg with and without a dynamic file, TOML, warnings and
//! error messages.

use falconer_config::{
    ConfigError, ConfigSources, EnsembleConfig, LoadedSettings, SettingFlag, load,
};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tempfile::TempDir;

/// A temporary directory for `myid` and the configuration files.
struct ConfigDir(TempDir);

impl ConfigDir {
    fn with_id(id: &str) -> ConfigDir {
        let place = ConfigDir(TempDir::new().unwrap());
        place.write("myid", id);
        place
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Writes a peer secret file with the permissions `mode` and returns its path.
    fn secret(&self, text: &str, mode: u32) -> String {
        let path = self.write("peer.secret", text);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        path.display().to_string()
    }

    fn load(&self, file: PathBuf) -> Result<LoadedSettings, ConfigError> {
        load(&ConfigSources {
            file: Some(file),
            ..ConfigSources::default()
        })
    }

    fn zoo(&self, text: &str) -> Result<LoadedSettings, ConfigError> {
        self.load(self.write(
            "zoo.cfg",
            &format!("dataDir={}\n{text}", self.0.path().display()),
        ))
    }

    fn toml(&self, text: &str) -> Result<LoadedSettings, ConfigError> {
        self.load(self.write("f.toml", &format!("data.dir = {:?}\n{text}", self.0.path())))
    }

    /// Returns the one-line error without the temporary directory.
    fn line(&self, error: ConfigError) -> String {
        let line = error.to_string();
        assert!(!line.contains('\n'), "one line: {line:?}");
        line.replace(&format!("{}/", self.0.path().display()), "")
    }
}

fn ensemble(loaded: &LoadedSettings) -> &EnsembleConfig {
    loaded.config.ensemble.as_ref().expect("an ensemble")
}

fn lines(loaded: &LoadedSettings) -> Vec<String> {
    ensemble(loaded)
        .servers
        .iter()
        .map(|server| server.to_string())
        .collect()
}

const SECRET: &str = "Zm91cnRlZW4gY2F0cyBhbmQgYSBkb2cgb24gdGhlIHJvb2YK\n";
const THREE: &str =
    "server.1=127.0.0.1:2888:3888\nserver.2=localhost:2889:3889\nserver.3=[::1]:2890:3890\n";

#[test]
fn three_servers_on_this_machine() {
    let place = ConfigDir::with_id("2\n");
    let loaded = place
        .zoo(&format!(
            "clientPort=2182\ninitLimit=10\nsyncLimit=5\n{THREE}"
        ))
        .unwrap();
    let all = [
        "server.1=127.0.0.1:2888:3888:participant",
        "server.2=localhost:2889:3889:participant",
        "server.3=[::1]:2890:3890:participant",
    ];
    assert_eq!(lines(&loaded), all);
    let ensemble = ensemble(&loaded);
    assert_eq!(
        (
            ensemble.own().id,
            loaded.config.server.id,
            ensemble.listen_places()
        ),
        (2, 2, vec![("localhost", 2889)])
    );
    assert_eq!(
        ensemble.peers().map(|peer| peer.id).collect::<Vec<_>>(),
        [1, 3]
    );
    assert_eq!(ensemble.servers[2].host, "::1");
    assert!(
        ensemble.secret.is_none()
            && ensemble
                .servers
                .iter()
                .all(|s| (s.weight, s.group, s.observer) == (1, 0, false))
    );
    assert_eq!(loaded.warnings, [""; 0]);
}

#[test]
fn roles_client_ports_and_several_addresses() {
    let place = ConfigDir::with_id("3");
    let text = "server.1=127.0.0.1:1:2:participant;2181\nserver.2=127.0.0.1:2:2:PARTICIPANT;localhost:2182;2282\n\
                server.3=127.0.0.1:3:3:observer|127.0.0.2:3:3:observer;127.0.0.9:2183\npeerType=participant\n";
    let loaded = place.zoo(text).unwrap();
    assert_eq!(loaded.config.client_address().to_string(), "127.0.0.9:2183");
    let want = [
        "server.1=127.0.0.1:1:2:participant;0.0.0.0:2181",
        "server.2=127.0.0.1:2:1002:participant;localhost:2182",
        "server.3=127.0.0.1:3:1003|127.0.0.2:3:1003:observer;127.0.0.9:2183",
    ];
    assert_eq!(lines(&loaded), want);
    for said in [
        "ignoring peerType: it contradicts the role of server 3",
        "2 voters: ",
    ] {
        assert!(
            loaded.warnings.iter().any(|w| w.contains(said)),
            "{said}: {:?}",
            loaded.warnings
        );
    }
    // A flag overrides the client port in the `server.N` line, but a conflicting `clientPort` is an
    // error.
    let flags = vec![SettingFlag {
        name: "--client-port",
        key: "client.port",
        value: "7".into(),
    }];
    let file = Some(place.0.path().join("zoo.cfg"));
    let config = load(&ConfigSources {
        file,
        flags,
        ..ConfigSources::default()
    })
    .unwrap()
    .config;
    assert_eq!(config.client_address().to_string(), "127.0.0.9:7");
    let line = place.line(place.zoo(&format!("clientPort=9\n{text}")).unwrap_err());
    assert_eq!(line, "zoo.cfg:5: client port 2183 contradicts clientPort 9");
}

#[test]
fn groups_and_weights() {
    let place = ConfigDir::with_id("1");
    let servers: String = (1..=7)
        .map(|n| {
            format!(
                "server.{n}=127.0.0.1:{n}:9{}\n",
                if n == 7 { ":observer" } else { "" }
            )
        })
        .collect();
    let loaded = place
        .zoo(&format!(
            "group.1=1:2\ngroup.5=3:4\ngroup.9=5:6\nweight.2=0\nweight.3=7\n{servers}"
        ))
        .unwrap();
    let shape: Vec<_> = ensemble(&loaded)
        .servers
        .iter()
        .map(|s| (s.group, s.weight))
        .collect();
    assert_eq!(
        shape,
        [(1, 1), (1, 0), (5, 7), (5, 1), (9, 1), (9, 1), (0, 1)]
    );
    // Weights without groups are valid: all servers form one group.
    let loaded = place.zoo(&format!("weight.1=3\n{servers}")).unwrap();
    assert_eq!(ensemble(&loaded).servers[0].weight, 3);
}

#[test]
fn a_single_server_is_an_ensemble_if_standalone_is_disabled() {
    let place = ConfigDir::with_id("1");
    let one = "clientPort=2181\nserver.1=127.0.0.1:2888:3888\n";
    assert!(place.zoo(one).unwrap().config.ensemble.is_none());
    let loaded = place
        .zoo(&format!("{one}standaloneEnabled=false\n"))
        .unwrap();
    assert_eq!(
        lines(&loaded),
        ["server.1=127.0.0.1:2888:3888:participant;0.0.0.0:2181"]
    );
    let toml =
        "[features]\nstandalone = false\n[[ensemble.servers]]\nid = 1\nhost = \"localhost\"\n";
    assert_eq!(ensemble(&place.toml(toml).unwrap()).servers.len(), 1);
}

#[test]
fn servers_are_read_from_the_dynamic_file() {
    let place = ConfigDir::with_id("1");
    let dynamic = place.write("zoo.cfg.dynamic.100000000", THREE);
    let text = format!(
        "standaloneEnabled=false\nreconfigEnabled=true\ndynamicConfigFile={}\n",
        dynamic.display()
    );
    assert_eq!(ensemble(&place.zoo(&text).unwrap()).servers.len(), 3);
    place.write(
        "zoo.cfg.dynamic.100000000",
        &format!("{THREE}clientPort=3\n"),
    );
    let line = place.line(place.zoo(&text).unwrap_err());
    assert!(line.starts_with("zoo.cfg.dynamic.100000000:4: \"clientPort\" is not allowed in a dynamic configuration file"), "{line}");
    let line = place.line(place.zoo(&format!("{text}server.4=a:1:2\n")).unwrap_err());
    assert!(
        line.starts_with("zoo.cfg:5: server.4 must be in the dynamicConfigFile"),
        "{line}"
    );
    let line = place.line(place.zoo("dynamicConfigFile=/nowhere/x\n").unwrap_err());
    assert!(
        line.starts_with("/nowhere/x: cannot be read: No such file"),
        "{line}"
    );
}

#[test]
fn errors_in_a_zoo_cfg_are_reported() {
    let cases = [
        (
            "server.1=localhost:1:2\nserver.9=localhost:2:2\n",
            "zoo.cfg:2: myid sets the server ID to 5, but the listed servers are 1, 9",
        ),
        (
            "server.5=localhost:1:2\nserver.65535=localhost:2:2\n",
            "zoo.cfg:3: server.65535: bad value",
        ),
        (
            "server.5=localhost:1:2\nserver.05=localhost:2:2\n",
            "zoo.cfg:3: server 5 is listed twice, first at zoo.cfg:2",
        ),
        (
            "server.5=localhost:1:2\nserver.6=LOCALHOST:1:3\n",
            "zoo.cfg:3: server 6 has the same address, LOCALHOST:1, as server 5",
        ),
        (
            "server.5=localhost:1:2:observer\nserver.6=localhost:2:2:observer\n",
            "zoo.cfg:2: all servers are observers; at least one must vote",
        ),
        (
            "server.5=localhost:1:2\nserver.6=localhost:2:2\ngroup.1=5\n",
            "zoo.cfg:3: server 6 is in no group; if groups are used",
        ),
        (
            "server.5=localhost:1:2\nserver.6=localhost:2:2\ngroup.1=5:6:7\n",
            "zoo.cfg:4: there is no server.7",
        ),
        (
            "group.1=5\ngroup.2=6:5\n",
            "zoo.cfg:3: server 5 is already in a group, at zoo.cfg:2",
        ),
        (
            "group.1=5,6\n",
            "zoo.cfg:2: group.1: bad value \"5,6\", allowed: group.N = ID:ID:..., each server in one group",
        ),
        (
            "weight.5=-1\n",
            "zoo.cfg:2: weight.5: bad value \"-1\", allowed: weight.ID = 0 to 4294967295",
        ),
        (
            "server.5=localhost:1:2\nserver.6=localhost:2:2\nweight.5=0\nweight.6=0\n",
            "zoo.cfg:2: all voters have weight 0, so no quorum is possible",
        ),
        (
            "server.5=localhost:1\nserver.6=localhost:2:2\n",
            "zoo.cfg:2: server.5: bad value \"localhost:1\", allowed: server.ID = HOST:PORT:PORT",
        ),
        (
            "peerType=leader\n",
            "zoo.cfg:2: peerType: bad value \"leader\", allowed: participant or observer",
        ),
        (
            "server.5=localhost:1:2\nserver.6=localhost:2:2\nsslQuorum=true\n",
            "zoo.cfg:4: sslQuorum: encryption needs certificates",
        ),
        (
            "server.5=localhost:1:2\nserver.6=localhost:2:2\nquorum.auth.learnerRequireSasl=true\n",
            "zoo.cfg:4: quorum.auth.learnerRequireSasl: peers do not use SASL; authenticate them with a shared secret",
        ),
    ];
    let place = ConfigDir::with_id("5");
    for (text, want) in cases {
        let line = place.line(place.zoo(text).expect_err(text));
        assert!(line.starts_with(want), "{line}\nwanted\n{want}");
    }
    std::fs::remove_file(place.0.path().join("myid")).unwrap();
    let line = place.line(place.zoo(THREE).unwrap_err());
    assert_eq!(
        line,
        "zoo.cfg:2: 3 servers are listed, but this server has no ID; write it to myid or pass --id"
    );
}

#[test]
fn non_loopback_peers_need_a_secret() {
    let place = ConfigDir::with_id("1");
    let far = "server.1=127.0.0.1:1:2\nserver.2=10.0.0.2:1:2\nserver.3=zk3.example.com:1:2\n";
    let line = place.line(place.zoo(far).unwrap_err());
    assert!(
        line.starts_with("zoo.cfg:3: server 2 is at 10.0.0.2, not on loopback, so peers must authenticate, but there is no peerSecretFile"),
        "{line}"
    );
    assert!(
        line.contains("head -c 32 /dev/urandom | base64 > FILE"),
        "{line}"
    );
    let line = place.line(
        place
            .zoo(&format!("quorumListenOnAllIPs=true\n{THREE}"))
            .unwrap_err(),
    );
    assert!(
        line.starts_with("zoo.cfg:3: server 1 listens on all addresses, so peers must authenticate, but there is no peerSecretFile"),
        "{line}"
    );

    let with = |text: &str, mode| {
        place.zoo(&format!(
            "peerSecretFile={}\n{far}",
            place.secret(text, mode)
        ))
    };
    let loaded = with(SECRET, 0o600).unwrap();
    let secret = ensemble(&loaded).secret.as_ref().unwrap();
    assert_eq!(secret.bytes(), SECRET.trim_end().as_bytes());
    assert!(
        !format!("{:?} {}", loaded.config, loaded.config.to_toml()).contains("Zm91"),
        "the secret must not be printed"
    );
    assert!(
        with(SECRET, 0o640).is_ok(),
        "a group-readable secret is accepted"
    );
    let line = place.line(with(SECRET, 0o604).unwrap_err());
    assert_eq!(
        line,
        "zoo.cfg:2: the peer secret peer.secret is accessible to all users; run `chmod o= peer.secret`"
    );
    let line = place.line(with("0123456789012345678901234567890\n", 0o600).unwrap_err());
    assert!(
        line.starts_with(
            "zoo.cfg:2: the peer secret peer.secret has 31 bytes but needs at least 32"
        ),
        "{line}"
    );
    let line = place.line(
        place
            .zoo(&format!("peerSecretFile=/nowhere/s\n{far}"))
            .unwrap_err(),
    );
    assert!(
        line.starts_with("/nowhere/s: cannot be read: No such file"),
        "{line}"
    );
    let loaded = place
        .zoo(&format!(
            "quorumListenOnAllIPs=true\npeerSecretFile={}\n{THREE}",
            place.secret(SECRET, 0o600)
        ))
        .unwrap();
    assert_eq!(ensemble(&loaded).listen_places()[0].0, "0.0.0.0");
}

/// Covers the `ssl.quorum.*` keys of a zoo.cfg.
#[test]
fn quorum_tls_settings_are_loaded_and_validated() {
    let place = ConfigDir::with_id("1");
    let far = "server.1=localhost:1:2\nserver.2=10.0.0.2:1:2\nserver.3=10.0.0.3:1:2\n";
    let tls = |file: &str| format!("{}/tests/tls/{file}", env!("CARGO_MANIFEST_DIR"));
    let stores = |own: &str| {
        format!(
            "ssl.quorum.keyStore.location={}\nssl.quorum.trustStore.location={}\n",
            tls(own),
            tls("ca.pem")
        )
    };
    let loaded = place
        .zoo(&format!("{far}sslQuorum=true\n{}", stores("server.pem")))
        .unwrap();
    assert!(
        ensemble(&loaded).secret.is_none()
            && !loaded.warnings.iter().any(|line| line.contains("ssl")),
        "{:?}",
        loaded.warnings
    );
    let refused = |text: &str| {
        place
            .line(place.zoo(text).unwrap_err())
            .replace(&tls(""), "")
    };
    let line = refused(&format!("{far}sslQuorum=true\n{}", stores("expired.pem")));
    assert!(
        line.contains(
            "expired.pem: peers would reject server 1 (localhost): its certificate has expired"
        ),
        "{line}"
    );
    let line = refused(&format!("{far}sslQuorum=true\n{}", stores("alice.pem")));
    assert!(line.contains("does not match its host"), "{line}");
    assert!(
        place
            .zoo(&format!(
                "{far}sslQuorum=true\nssl.quorum.hostnameVerification=false\n{}",
                stores("alice.pem")
            ))
            .is_ok()
    );
    let line = refused(&format!(
        "{far}sslQuorum=true\nssl.quorum.keyStore.location={}\n",
        tls("server.pem")
    ));
    assert!(
        line.contains("needs links.trust (ssl.quorum.trustStore.location)"),
        "{line}"
    );
    let line = refused(&format!(
        "{far}sslQuorum=true\nssl.quorum.crl=true\n{}",
        stores("server.pem")
    ));
    assert!(line.contains("ssl.quorum.crlFile"), "{line}");
    // `portUnification` accepts peers without certificates, so it still requires a secret.
    let line = refused(&format!(
        "{far}portUnification=true\n{}",
        stores("server.pem")
    ));
    assert!(line.contains("there is no peerSecretFile"), "{line}");
    // Without `sslQuorum` the certificate files are not read.
    let loaded = place
        .zoo(&format!("{THREE}{}", stores("missing.pem")))
        .unwrap();
    assert!(
        loaded.config.links.certificate.is_none()
            && loaded
                .warnings
                .iter()
                .any(|line| line.contains("no effect without sslQuorum=true"))
    );
}

#[test]
fn servers_in_toml() {
    let place = ConfigDir::with_id("4");
    let text = "[client]\nport = 5\n[replication]\nelection_timeout_ms = 900\nheartbeat_ms = 300\nleaderless_ms = 1800\nlinearizable_reads = true\nread_only_mode = true\n\
                [[ensemble.servers]]\nid = 4\nhost = \"localhost\"\nweight = 2\ngroup = 1\nothers = [\"[::1]:7:8\"]\n\
                [[ensemble.servers]]\nid = 2\nhost = \"::1\"\npeer_port = 2_889\nobserver = true\nclient_address = \"localhost\"\nclient_port = 1\n";
    let loaded = place.toml(text).unwrap();
    let config = &loaded.config;
    // `[client]` supplies this server's client address, because the list has one for every other
    // server.
    assert_eq!(
        lines(&loaded),
        [
            "server.2=[::1]:2889:3889:observer;localhost:1",
            "server.4=localhost:2888:3888|[::1]:7:8:participant;127.0.0.1:5"
        ]
    );
    assert_eq!(
        (
            ensemble(&loaded).own().id,
            ensemble(&loaded).own().weight,
            ensemble(&loaded).own().group
        ),
        (4, 2, 1)
    );
    assert_eq!(
        (
            config.replication.election_timeout_ms,
            config.replication.heartbeat_ms,
            config.client.port
        ),
        (900, 300, 5)
    );
    assert!(config.replication.linearizable_reads && config.replication.read_only_mode);
    let again = place
        .load(place.write("again.toml", &config.to_toml()))
        .unwrap()
        .config;
    assert_eq!(&again, config, "the output of --check round-trips");
    let one = place
        .toml("[[ensemble.servers]]\nid = 4\nhost = \"zk.example.com\"\nclient_port = 7\n")
        .unwrap()
        .config;
    assert_eq!(
        (one.ensemble, one.server.id, one.client.port),
        (None, 4, 7),
        "a single server is standalone"
    );
}

#[test]
fn errors_in_toml_are_reported() {
    let server = "[[ensemble.servers]]\nid = 1\nhost = \"localhost\"\n";
    let cases = [
        (
            "[ensemble]\nservers = 3\n".to_owned(),
            "f.toml:3: ensemble.servers: expected [[ensemble.servers]] tables",
        ),
        (
            "[ensemble]\nservers = [3]\n".into(),
            "f.toml:3: ensemble.servers: expected [[ensemble.servers]] tables",
        ),
        (
            "[[ensemble.server]]\nid = 1\n".into(),
            "f.toml:2: unknown key \"ensemble.server\", did you mean \"ensemble.servers\"?",
        ),
        (
            "[[ensemble]]\nid = 1\n".into(),
            "f.toml:2: ensemble: expected [[ensemble.servers]] tables",
        ),
        (
            "[[ensemble.servers]]\nhost = \"a\"\n".into(),
            "f.toml:2: ensemble.servers: id is missing",
        ),
        (
            format!("{server}[[ensemble.servers]]\nid = 2\n"),
            "f.toml:5: ensemble.servers: host is missing",
        ),
        (
            format!("{server}peer_prot = 1\n"),
            "f.toml:5: unknown key \"ensemble.servers.peer_prot\", did you mean \"peer_port\"?",
        ),
        (
            format!("{server}peer_port = 0\n"),
            "f.toml:5: ensemble.servers.peer_port: bad value \"0\", allowed: 1 to 65535",
        ),
        (
            format!("{server}observer = 1\n"),
            "f.toml:5: ensemble.servers.observer: bad value \"1\", allowed: true or false",
        ),
        (
            "[[ensemble.servers]]\nid = 65535\n".into(),
            "f.toml:3: ensemble.servers.id: bad value \"65535\", allowed: 0 to 65534",
        ),
        (
            "[[ensemble.servers]]\nhost = \"a:2888\"\nid = \"1\"\n".into(),
            "f.toml:4: ensemble.servers.id: bad value \"1\"",
        ),
        (
            "[[ensemble.servers]]\nhost = \"[::1]\"\n".into(),
            "f.toml:3: ensemble.servers.host: bad value \"[::1]\", allowed: a name or an address",
        ),
        (
            format!("{server}client_address = \"a\"\n"),
            "f.toml:2: ensemble.servers: client_port, which client_address requires, is missing",
        ),
        (
            "[replication]\nheartbeat_ms = 101\n".into(),
            "f.toml:3: replication.heartbeat_ms = 101 must be at most a third of",
        ),
        (
            "[replication]\nelection_timeout_ms = 3000\n".into(),
            "replication.leaderless_ms (by default) = 4000 must be at least twice f.toml:3:",
        ),
        (
            "[replication]\nelection_timeout_ms = 99\n".into(),
            "f.toml:3: replication.election_timeout_ms: bad value \"99\", allowed: 100 to",
        ),
    ];
    let place = ConfigDir::with_id("1");
    for (text, want) in cases {
        let line = place.line(place.toml(&text).expect_err(&text));
        assert!(line.starts_with(want), "{line}\nwanted\n{want}");
    }
}

#[test]
fn unusual_memberships_cause_warnings() {
    let place = ConfigDir::with_id("1");
    let told = |voters: usize, more: &str| {
        let servers: String = (1..=voters)
            .map(|n| format!("server.{n}=localhost:{n}:1\n"))
            .collect();
        place.zoo(&format!("{servers}{more}")).unwrap().warnings
    };
    assert_eq!(told(3, ""), Vec::<String>::new());
    assert_eq!(told(4, ""), ["4 voters tolerate no more failures than 3"]);
    assert_eq!(
        told(9, ""),
        ["9 voters: more than 7 slow down every write; make the others observers"]
    );
    assert!(told(2, "")[0].starts_with("2 voters: writes stop while either is down"));
    assert!(told(1, "server.9=localhost:9:1:observer\n")[0].starts_with("1 voter: "));
    assert!(told(6, "group.1=1:2:3\ngroup.2=4:5:6\n")[0].starts_with("2 voting groups"));
}
