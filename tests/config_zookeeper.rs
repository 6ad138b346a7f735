//! Tests of what ZooKeeper tolerates in a configuration, of Java system properties, of the check
//! that every listener provides every requested protection, and of secrets in output.
//! tests/interop/configuration makes the comparisons with Java and bash.

use falconer_config::{ConfigSources, LoadOptions, LoadedSettings, SETTINGS, load_with};
use std::os::unix::fs::PermissionsExt;
use tempfile::TempDir;

const STORES: &str =
    "ssl.keyStore.location=tests/tls/server.pem\nssl.trustStore.location=tests/tls/ca.pem\n";
const LEARNERS: &str = "learnerQuorumPort=2\nlearnerElectionPort=3\nzookeeperPasswords=true\n";
const REMOTE_LEARNERS: &str = "learnerAddress=0.0.0.0\nlearnersAllowed=10.0.0.1\n";
const PEERS: &str =
    "server.1=127.0.0.1:11:12\nserver.2=127.0.0.1:21:22\nserver.3=127.0.0.1:31:32\n";

/// A configuration directory that is also the data directory. `DIR` in a text stands for its path.
struct ConfigDir(TempDir);

impl ConfigDir {
    fn new() -> ConfigDir {
        let dir = ConfigDir(TempDir::new().unwrap());
        dir.write("myid", "1\n");
        dir
    }

    fn expand(&self, text: &str) -> String {
        text.replace("DIR/", &format!("{}/", self.0.path().display()))
    }

    fn write(&self, name: &str, text: &str) -> &ConfigDir {
        let path = self.0.path().join(name);
        std::fs::write(&path, self.expand(text)).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        self
    }

    /// Loads a file with `-D` flags. Messages are returned without the directory.
    fn load(&self, name: &str, flags: &[&str], strict: bool) -> Result<LoadedSettings, String> {
        let sources = ConfigSources {
            file: Some(self.0.path().join(name)),
            ..ConfigSources::default()
        };
        let options = LoadOptions {
            properties: flags.iter().map(|flag| self.expand(flag).into()).collect(),
            strict,
            has_peers: false,
        };
        let shorten = |text: &str| text.replace(&self.expand("DIR/"), "");
        let loaded = load_with(&sources, &options).map_err(|error| shorten(&error.to_string()))?;
        Ok(LoadedSettings {
            warnings: loaded
                .warnings
                .iter()
                .map(|warning| shorten(warning))
                .collect(),
            ..loaded
        })
    }

    /// Loads a zoo.cfg whose `lines` start at line 2.
    fn zoo(&self, lines: &str, flags: &[&str]) -> Result<LoadedSettings, String> {
        self.write("zoo.cfg", &format!("dataDir=DIR/\n{lines}\n"))
            .load("zoo.cfg", flags, false)
    }
}

#[track_caller]
fn assert_warns(loaded: &LoadedSettings, part: &str) {
    assert!(
        loaded.warnings.iter().any(|warning| warning.contains(part)),
        "{part}: {:?}",
        loaded.warnings
    );
}

#[track_caller]
fn assert_fails(result: Result<LoadedSettings, String>, part: &str) {
    let error = result.map(|loaded| loaded.warnings).expect_err(part);
    assert!(error.contains(part), "{part}: {error}");
}

#[test]
fn what_zookeeper_tolerates_is_a_warning_unless_strict() {
    let dir = ConfigDir::new();
    for (line, warning, setting) in [
        (
            "autopurge.purgeInteval=12",
            "did you mean \"autopurge.purgeInterval\"? (ignoring it)",
            "",
        ),
        (
            "set.acl=true",
            "zoo.cfg:2: unknown key \"set.acl\" (ignoring it)",
            "",
        ),
        ("[general]", "unknown key \"[general]\"", ""),
        (
            "skipAcl=yes",
            "did you mean \"skipACL\"?",
            "skip_acl = false",
        ),
        (
            "data.snapshot_txns=5",
            "did you mean \"snapCount\"?",
            "snapshot_txns = 133333",
        ),
        (
            "autopurge.snapRetainCount=1",
            "allowed: 3 to 1000 (using 3)",
            "snapshots_retained = 3",
        ),
        (
            "autopurge.snapRetainCount=5000",
            "(using 1000)",
            "snapshots_retained = 1000",
        ),
        ("snapCount=1", "(using 2)", "snapshot_txns = 2\n"),
        (
            "jute.maxbuffer=104857600",
            "(using 68157440)",
            "frame_bytes_max = 68157440",
        ),
        (
            "jute.maxbuffer=4M",
            "(using the default)",
            "frame_bytes_max = 1048575",
        ),
        (
            "DigestAuthenticationProvider.superDigest=",
            "(using the default)",
            "# super_digest is not set",
        ),
        (
            "4lw.commands.whitelist=ruok, reqs ,mntr",
            "bad value \"reqs\"",
            "four_letter_words = \"mntr, ruok\"",
        ),
    ] {
        let loaded = dir.zoo(line, &[]).unwrap();
        assert_warns(&loaded, warning);
        assert!(loaded.config.to_toml().contains(setting), "{line}");
        assert_fails(dir.load("zoo.cfg", &[], true), "zoo.cfg:2: ");
    }
    assert_warns(
        &dir.zoo("", &["data.snapshot_txns=5"]).unwrap(),
        "-D: unknown key \"data.snapshot_txns\", did you mean \"snapCount\"?",
    );
}

#[test]
fn a_misspelt_security_key_is_an_error_unless_the_correct_one_is_present() {
    let dir = ConfigDir::new();
    for (line, correct, value) in [
        (
            "sessionRequireClientSaslAuth=true",
            "sessionRequireClientSASLAuth",
            "true",
        ),
        (
            "zookeeper.enforce.auth.enable=true",
            "enforce.auth.enabled",
            "false",
        ),
        ("sslQuorom=true", "sslQuorum", "false"),
        (
            "quorum.auth.serverRequireSASL=true",
            "quorum.auth.serverRequireSasl",
            "false",
        ),
        (
            "admin.snapshot.enable=false",
            "admin.snapshot.enabled",
            "false",
        ),
        (
            "client_port_address=127.0.0.1",
            "clientPortAddress",
            "127.0.0.1",
        ),
        ("tls.clients=need", "ssl.clientAuth", "none"),
    ] {
        assert_fails(dir.zoo(line, &[]), &format!("did you mean {correct:?}?"));
        assert_fails(dir.zoo("", &[line]), &format!("did you mean {correct:?}?"));
        dir.zoo(&format!("{line}\n{correct}={value}"), &[]).unwrap();
    }
}

#[test]
fn only_the_last_of_repeated_lines_counts() {
    let lines = format!(
        "tickTime=x\nsuperUser=old\nssl.ocsp=true\nserver.3=a\n{PEERS}{PEERS}tickTime=9\nsuperUser=new\nssl.ocsp=false"
    );
    let loaded = ConfigDir::new().zoo(&lines, &[]).unwrap();
    assert_warns(
        &loaded,
        "zoo.cfg:3: superUser: no effect, overridden by zoo.cfg:13",
    );
    let config = loaded.config;
    assert_eq!(
        (
            config.session.tick_time_ms,
            config.sasl.super_users,
            config.ensemble.unwrap().servers.len()
        ),
        (9, vec!["new".into()], 3)
    );
}

#[test]
fn the_tls_port_of_a_zoo_cfg_does_not_inherit_the_address() {
    let dir = ConfigDir::new();
    for plain in [
        "clientPort=1\nclientPortAddress=127.0.0.1",
        "server.1=localhost:2:3;127.0.0.1:1",
    ] {
        let config = dir
            .zoo(
                &format!("{STORES}secureClientPort=4\nssl.protocol=TLS\n{plain}"),
                &[],
            )
            .unwrap()
            .config;
        assert_eq!(
            [config.client_address(), config.tls_address().unwrap()].map(|a| a.to_string()),
            ["127.0.0.1:1", "0.0.0.0:4"]
        );
    }
    dir.write(
        "f.toml",
        "client.tls_port = 4\ntls = { certificate = 'tests/tls/server.pem', clients = 'none' }",
    );
    assert_eq!(
        dir.load("f.toml", &[], false)
            .unwrap()
            .config
            .tls_address()
            .unwrap()
            .to_string(),
        "127.0.0.1:4"
    );
}

#[test]
fn system_properties_have_zookeepers_precedence() {
    let dir = ConfigDir::new();
    let flags = "-Dzookeeper.snapCount=5 -Dzookeeper.maxCnxns=6 -Djute.maxbuffer=7000 -Dzookeeper.reconfigEnabled=true -DskipACL=yes";
    dir.write(
        "zookeeper-env.sh",
        "JVMFLAGS='-Dzookeeper.maxCnxns=8 -Dzookeeper.log.dir=/l -Dcom.sun.management.jmxremote'",
    );
    dir.write("java.env", &format!("\nSERVER_JVMFLAGS=\"-Xmx1g {flags}\""));
    let loaded = dir
        .zoo(
            "snapCount=4\njute.maxbuffer=2000\nclientPort=1",
            &["clientPort=2", "shop.password=x"],
        )
        .unwrap();
    let expected = [
        "java.env:2: zookeeper.snapCount: no effect, overridden by zoo.cfg:2",
        "java.env:2: zookeeper.maxCnxns: no effect, overridden by zookeeper-env.sh:1",
        "java.env:2: zookeeper.reconfigEnabled: no effect, ZooKeeper reads this key only from the zoo.cfg",
        "java.env:2: skipACL: no effect, the name of this system property starts with \"zookeeper.\"",
        "zoo.cfg:3: jute.maxbuffer: no effect, overridden by java.env:2",
        "zoo.cfg:4: clientPort: no effect, overridden by -D",
    ];
    assert_eq!(loaded.warnings, expected);
    let client = loaded.config.client;
    let features = loaded.config.features;
    assert_eq!(
        (
            loaded.config.data.snapshot_txns,
            client.connections_max,
            client.frame_bytes_max,
            client.port
        ),
        (4, 8, 7000, 2)
    );
    assert!(!features.reconfig && !features.skip_acl);
    // A TOML file has no scripts, and yields to flags.
    let config = dir
        .write("f.toml", "data.snapshot_txns = 4")
        .load("f.toml", &["zookeeper.snapCount=9"], false)
        .unwrap()
        .config;
    assert_eq!(
        (config.data.snapshot_txns, config.client.connections_max),
        (9, 0)
    );
}

#[test]
fn a_line_that_is_no_plain_assignment_is_refused_and_not_run() {
    let dir = ConfigDir::new();
    for line in [
        "JVMFLAGS=\"-Dzookeeper.skipACL=$(touch DIR/ran; echo yes)\"",
        "V=`touch DIR/ran`",
        "if true; then JVMFLAGS=-Dzookeeper.skipACL=yes; fi",
        ". DIR/more.env",
        "eval JVMFLAGS=a",
        "read JVMFLAGS <DIR/flags",
        "JVMFLAGS=-Xmx1g -Dzookeeper.skipACL=yes",
        "JVMFLAGS=a true",
        "JVMFLAGS=${OTHER/a/b}",
        "JVMFLAGS=$'a'",
        "JVMFLAGS=$1",
        "JAAS=~/jaas.conf",
        "export -n JVMFLAGS",
        "unset JVMFLAGS",
    ] {
        dir.write("java.env", &format!("A='two\nlines'\n{line}\nB=1\n"));
        assert_fails(dir.zoo("", &[]), "java.env:3: not a plain assignment");
        assert_fails(dir.zoo("", &[]), "zkServer.sh");
    }
    assert!(!dir.0.path().join("ran").exists());
    for (script, message) in [
        ("\nJVMFLAGS=\"-Xmx1g", "java.env:2: unterminated quote"),
        (
            "STORE=/$HOSTNAME.jks",
            "java.env:1: uses a variable of the shell",
        ),
        ("export\u{a0}A=1", "a no-break space (U+00A0)"),
    ] {
        assert_fails(dir.write("java.env", script).zoo("", &[]), message);
    }
}

#[test]
fn a_command_on_the_data_only_warns_about_a_script() {
    let dir = ConfigDir::new();
    // The key store and the peer secret would be in the file that the script includes.
    dir.write("java.env", ". DIR/tls.sh\nJVMFLAGS=-Dzookeeper.snapCount=7");
    let lines = "secureClientPort=2281\nsslQuorum=true\nserver.1=a:1:2\nserver.2=b:1:2";
    assert_fails(dir.zoo(lines, &[]), "java.env:1: not a plain assignment");
    let loaded = falconer_config::load_for_data(&ConfigSources {
        file: Some(dir.0.path().join("zoo.cfg")),
        ..ConfigSources::default()
    })
    .unwrap();
    assert_eq!(loaded.config.data.snapshot_txns, 7);
    assert_eq!(loaded.warnings.len(), 1);
    assert_warns(&loaded, "java.env:1: not a plain assignment");
}

#[test]
fn the_trust_store_for_clients_replaces_the_common_one_with_its_password() {
    let lines = format!(
        "secureClientPort=2281\nssl.server.trustStore.location=tests/tls/trust.jks\n{STORES}\
         ssl.trustStore.password=other"
    );
    let tls = ConfigDir::new().zoo(&lines, &[]).unwrap().config.tls;
    assert_eq!(tls.trust, Some("tests/tls/trust.jks".into()));
    assert_eq!(tls.trust_password.0, "");
}

#[test]
fn the_revocation_property_of_the_jvm_is_a_request() {
    let dir = ConfigDir::new();
    let flags = ["com.sun.net.ssl.checkRevocation=true"];
    let tls = format!("secureClientPort=2281\n{STORES}");
    assert_fails(dir.zoo(&tls, &flags), "com.sun.net.ssl.checkRevocation");
    assert!(dir.zoo(&format!("{tls}ssl.crl=false"), &flags).is_ok());
    assert!(dir.zoo("", &flags).is_ok());
}

#[test]
fn an_invisible_character_in_toml_is_named() {
    let dir = ConfigDir::new();
    for text in [
        "[data]\ndir\u{a0}= 'a'",
        "[data]\n\u{a0}dir = 'a'",
        "[data]\ndir =\u{a0}'a'",
    ] {
        let loaded = dir.write("f.toml", text).load("f.toml", &[], false);
        assert_fails(loaded, "a no-break space (U+00A0)");
    }
}

#[test]
fn a_prefixed_line_neither_turns_acls_off_nor_overrides_a_plain_line() {
    let loaded = ConfigDir::new().zoo("zookeeper.skipACL=yes", &[]).unwrap();
    assert!(!loaded.config.features.skip_acl);
    assert_warns(&loaded, "zookeeper.skipACL: no effect, as in ZooKeeper");
    assert_eq!(
        ConfigDir::new()
            .zoo("clientPort=5\nzookeeper.clientPort=6", &[])
            .unwrap()
            .config
            .client
            .port,
        5
    );
}

/// The expected values are those of Java 17's `ConfigFile`.
#[test]
fn jaas_files_mean_what_they_mean_in_java() {
    let dir = ConfigDir::new();
    let load = |text: &str| {
        dir.write("jaas", text).zoo(
            "java.security.auth.login.config=file:DIR/jaas\nown=Z",
            &["p=P", "e="],
        )
    };
    let users = |options: &str| {
        let users = load(&format!("Server {{ a.B required {options}; }};"))
            .unwrap()
            .config
            .sasl
            .users
            .0;
        users
            .iter()
            .map(|(name, password)| format!("{name}={password}"))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        users(r#"user_a="${p}${/}${zookeeper.own}" user_b="${{p}}" user_c="$p${p""#),
        ["a=P/Z", "b=${{p}}", "c=$p${p"]
    );
    assert_eq!(
        users(r#"user_a="1" user_a="2"; c.D optional user_b="\101\q\r""#),
        ["a=2", "b=Aq\r"]
    );
    assert_eq!(
        users("user_a=x// comment\r user_b=y/* comment */ user_c=\"open\n"),
        ["a=x", "b=y", "c=open"]
    );
    assert_fails(
        load("Server { a.B required user_a=\"${q}\"; };"),
        "undefined property ${q} in user_a",
    );
    assert_fails(
        load("Server { a.B required user_a=\"${e}\"; };"),
        "empty property in user_a",
    );
    assert_warns(
        &load("QuorumServer { a.B required user_a=\"1\"; };").unwrap(),
        "jaas has no section Server",
    );
    assert_warns(
        &load("Server { a.B required; };").unwrap(),
        "jaas has no credentials in section Server",
    );
}

#[test]
fn every_listener_provides_every_requested_protection() {
    let dir = ConfigDir::new();
    dir.write("secret", &"s".repeat(32));
    let tls_only = format!("{STORES}secureClientPort=4\n");
    let digest = "enforce.auth.enabled=true\nenforce.auth.schemes=digest\n";
    let quorum_stores = STORES.replace("ssl.", "ssl.quorum.");
    let revocations = "ssl.quorum.crlFile=tests/tls/revocations.pem\n";
    for (lines, error) in [
        (
            format!("{tls_only}{LEARNERS}"),
            "clients of ZooKeeper learners would not have to authenticate",
        ),
        (
            format!("{digest}{LEARNERS}"),
            "clients of ZooKeeper learners would not have to authenticate",
        ),
        (
            format!("{tls_only}ssl.clientAuth=none\n{LEARNERS}{REMOTE_LEARNERS}"),
            "the learner port (learnerQuorumPort) has no encryption",
        ),
        (
            format!("{STORES}ssl.clientAuth=need"),
            "client certificates need a TLS port",
        ),
        (
            format!("{STORES}admin.portUnification=true\nadmin.needClientAuth=true"),
            "plain HTTP would bypass it",
        ),
        (
            format!("{PEERS}sslQuorum=true"),
            "encryption needs certificates",
        ),
        (
            "server.1=localhost:1:2\nstandaloneEnabled=false\nsslQuorum=true".into(),
            "encryption needs certificates",
        ),
        (
            format!("{PEERS}quorum.auth.enableSasl=true"),
            "peers do not use SASL",
        ),
        (format!("{tls_only}ssl.crl=true"), "set ssl.crlFile"),
        (
            format!(
                "{PEERS}{quorum_stores}{revocations}portUnification=true\npeerSecretFile=DIR/secret"
            ),
            "a revoked peer could still connect",
        ),
    ] {
        assert_fails(dir.zoo(&lines, &[]), error);
        assert_fails(dir.zoo("", &lines.lines().collect::<Vec<_>>()), error);
    }
    for (lines, warning) in [
        (
            format!("{tls_only}clientPort=1\nssl.clientAuth=need"),
            "clients without TLS need no certificate",
        ),
        (
            format!("{digest}{PEERS}"),
            "can read the data through the peer port",
        ),
        (
            format!("audit.enable=true\n{LEARNERS}"),
            "clients of ZooKeeper learners are not recorded",
        ),
    ] {
        assert_warns(&dir.zoo(&lines, &[]).unwrap(), warning);
    }
    let protected = dir
        .zoo(
            &format!("{tls_only}{digest}{PEERS}peerSecretFile=DIR/secret\nsslQuorum=true"),
            &[],
        )
        .unwrap();
    let is_unrelated = |warning: &String| warning.contains("private key is world-readable");
    assert!(
        protected.warnings.iter().all(is_unrelated),
        "{:?}",
        protected.warnings
    );
}

#[test]
fn protections_are_checked_across_sources() {
    let dir = ConfigDir::new();
    let toml = |text: &str, flags: &[&str]| {
        dir.write("f.toml", &format!("data.dir = 'DIR/'\n{text}"))
            .load("f.toml", flags, false)
    };
    assert_fails(
        toml("tls.clients = 'need'", &[]),
        "f.toml:2: tls.clients: client certificates need a TLS port",
    );
    assert_fails(
        toml("", &["zookeeper.ssl.clientAuth=need"]),
        "-D: tls.clients: client certificates need a TLS port",
    );
    let both = "client.tls_port = 4\ntls = { certificate = 'tests/tls/server.pem', trust = 'tests/tls/ca.pem', clients = 'need' }";
    assert_fails(
        toml(both, &[]),
        "the default client port would admit clients without TLS",
    );
    assert_warns(
        &toml(&format!("client.plaintext = true\n{both}"), &[]).unwrap(),
        "clients without TLS need no certificate",
    );
    let learners =
        "learners = { quorum_port = 2, election_port = 3 }\nsession.zookeeper_passwords = true";
    assert_fails(
        toml(learners, &["zookeeper.sessionRequireClientSASLAuth=true"]),
        "-D: auth.required: clients of ZooKeeper learners",
    );
    let peers = "links.revocations = 'tests/tls/revocations.pem'\nfeatures.standalone = false\n[[ensemble.servers]]\nid = 1\nhost = '::1'";
    assert_fails(
        toml(peers, &[]),
        "links.revocations: peers present no certificates",
    );
    let profile = dir
        .write("profile.toml", "tls.clients = 'need'")
        .expand("DIR/profile.toml");
    assert!(
        load_with(
            &ConfigSources {
                profile: Some(profile),
                ..ConfigSources::default()
            },
            &LoadOptions::default()
        )
        .is_err()
    );
    dir.write(
        "java.env",
        "JVMFLAGS=-Dzookeeper.sessionRequireClientSASLAuth=true",
    );
    assert_fails(
        dir.zoo(LEARNERS, &[]),
        "java.env:1: auth.required: clients of ZooKeeper learners",
    );
}

#[test]
fn https_with_the_quorum_certificate_keeps_the_tls_policy() {
    let lines = "admin.forceHttps=true\nssl.quorum.keyStore.location=tests/tls/server.pem\nssl.enabledProtocols=TLSv1.3";
    assert_eq!(
        ConfigDir::new()
            .zoo(lines, &[])
            .unwrap()
            .config
            .https()
            .unwrap()
            .policy
            .versions,
        ["TLSv1.3"]
    );
}

#[test]
fn no_output_contains_a_secret() {
    const SECRET: &str = "hunter2";
    let dir = ConfigDir::new();
    dir.write("secret", &SECRET.repeat(5))
        .write("secret.old", &SECRET.repeat(6))
        .write("short", SECRET);
    dir.write(
        "jaas",
        &format!("Server {{ a.B required user_a=\"{SECRET}\" user_b=\"${{p}}\"; }};"),
    );
    let secrets: Vec<_> = SETTINGS
        .iter()
        .filter(|setting| setting.about.contains("Never printed"))
        .collect();
    assert_eq!(secrets.len(), 6);
    let lines: String = secrets
        .iter()
        .map(|setting| format!("{}=u:{SECRET}\n", setting.zoo))
        .collect();
    let base = format!(
        "{lines}{PEERS}sslQuorum=true\npeerSecretFile=DIR/secret\njava.security.auth.login.config=DIR/jaas\n"
    );
    let flag = format!("p={SECRET}");
    let loaded = dir.zoo(&base, &[&flag]).unwrap();
    let config = &loaded.config;
    assert_eq!(
        (
            config.sasl.users.0.len(),
            config.to_toml().matches(" is set\n").count()
        ),
        (3, 6)
    );
    let options = LoadOptions {
        properties: vec![flag.clone().into()],
        ..LoadOptions::default()
    };
    let mut outputs = vec![format!(
        "{loaded:#?} {options:?} {:?} {}",
        config.admin_settings(),
        config.to_toml()
    )];
    let mut errors = vec![dir.zoo(&format!("{base}peerSecretFile=DIR/short"), &[&flag])];
    for setting in secrets {
        let key = setting.key;
        let zoo = setting.zoo;
        let mistakes = format!("{zoo}={SECRET}\n{zoo}=u:{SECRET}\n{zoo}x={SECRET}\n{key}={SECRET}");
        dir.write(
            "java.env",
            &format!("JVMFLAGS='-D{zoo}={SECRET} -Dzookeeper.{zoo}=v:{SECRET}'"),
        );
        outputs.extend(dir.zoo(&mistakes, &[]).unwrap().warnings);
        errors.push(dir.load("zoo.cfg", &[], true));
        errors.push(
            dir.write(
                "java.env",
                &format!("JVMFLAGS=-Dzookeeper.{zoo}={SECRET}$(x)"),
            )
            .zoo("", &[]),
        );
        for value in [
            SECRET.to_owned(),
            format!("['{SECRET}']"),
            format!("\"{SECRET}"),
            format!("{{ {SECRET} = 1 }}"),
        ] {
            errors.push(dir.write("f.toml", &format!("{key} = {value}")).load(
                "f.toml",
                &[],
                false,
            ));
        }
    }
    dir.write("java.env", "");
    errors.push(dir.zoo(
        &format!("DigestAuthenticationProvider.superDigest={SECRET}"),
        &[],
    ));
    errors.push(dir.zoo(
        &format!("secureClientPort=1\n{STORES}ssl.keyStore.location=tests/tls/server.jks\n{lines}"),
        &[],
    ));
    errors.push(
        dir.write(
            "jaas",
            &format!("Server {{ a.B required user_a=\"{SECRET}\" {SECRET} }};"),
        )
        .zoo(&base, &[]),
    );
    outputs.extend(errors.into_iter().map(Result::unwrap_err));
    // `Debug` of a byte vector would show the secret as numbers.
    let as_numbers = "104,117,110,116";
    for output in outputs {
        assert!(
            !output.contains(SECRET) && !output.replace([' ', '\n'], "").contains(as_numbers),
            "{output}"
        );
    }
}
