//! A configuration that asks for a protection either gets it or fails to load.

use super::{error, load_text, zoo};
use falconer_auth::tls::ClientAuth;

#[test]
fn an_invalid_security_switch_is_an_error() {
    for (line, value) in [
        ("enforce.auth.enabled=yes", "yes"),
        ("sslQuorum = true # really", "true # really"),
        ("zookeeper.ssl.crl=on", "on"),
    ] {
        let refused = error("zoo.cfg", &format!("dataDir=/d\nclientPort=1\n{line}\n"));
        let key = line.split([' ', '=']).next().unwrap();
        assert!(
            refused.starts_with(&format!(
                "zoo.cfg:3: {key}: bad value {value:?}, allowed: true or false"
            )),
            "{refused}"
        );
    }
}

/// A server never starts with less protection than its configuration requests.
#[test]
fn an_unsupported_protection_is_an_error() {
    let demands = [
        "ssl.ocsp=true",
        "ssl.clientHostnameVerification=true",
        "ssl.context.supplier.class=org.example.Trust",
        "ssl.authProvider=ours",
    ];
    for demand in demands {
        let key = demand.split('=').next().unwrap();
        for prefix in ["", "zookeeper."] {
            let line = error(
                "zoo.cfg",
                &format!("dataDir=/d\nclientPort=1\n{prefix}{demand}\n"),
            );
            assert!(
                line.starts_with(&format!(
                    "zoo.cfg:3: {prefix}{key} requests a protection that Falconer cannot provide: "
                )),
                "{line}"
            );
        }
        for nothing in ["", "false"]
            .into_iter()
            .take(if demand.to_lowercase().ends_with("true") {
                2
            } else {
                1
            })
        {
            assert!(
                load_text(
                    "zoo.cfg",
                    &format!("dataDir=/d\nclientPort=1\n{key}={nothing}\n")
                )
                .is_ok(),
                "{key}={nothing}"
            );
        }
    }
}

/// ZooKeeper learners are fully trusted, so they cannot be combined with settings that promise
/// more.
#[test]
fn learner_ports_need_compatible_settings() {
    let ports = "dataDir=/d\nclientPort=1\nlearnerQuorumPort=2\nlearnerElectionPort=3\n";
    let good = format!("{ports}zookeeperPasswords=true\n");
    let far = format!("{good}learnerAddress=0.0.0.0\n");
    let cases = [
        (
            "dataDir=/d\nlearnerQuorumPort=2\n".into(),
            "zoo.cfg:2: learners.quorum_port needs learners.election_port",
        ),
        (
            ports.into(),
            "zoo.cfg:3: learners.quorum_port needs session.zookeeper_passwords",
        ),
        (
            format!("{good}localSessionsEnabled=true\n"),
            "zoo.cfg:3: learners.quorum_port needs replication.local_sessions",
        ),
        (
            format!("{good}enforce.auth.enabled=true\nenforce.auth.schemes=digest\n"),
            "zoo.cfg:7: auth.required: clients of ZooKeeper learners would not have to authenticate",
        ),
        (
            far.clone(),
            "zoo.cfg:3: learners.quorum_port needs learners.allowed",
        ),
        (
            format!("{far}learnersAllowed=10.0.0.1\nsslQuorum=true\n"),
            "zoo.cfg:8: sslQuorum: the learner port",
        ),
        (
            format!("{far}learnersAllowed=here\n"),
            "zoo.cfg:7: learnersAllowed: bad value",
        ),
    ];
    for (text, want) in cases {
        let line = error("zoo.cfg", &text);
        assert!(line.starts_with(want), "{line}\nwanted\n{want}");
    }
    for text in [
        format!("{good}quorum.auth.enableSasl=true\n"),
        format!("{far}learnersAllowed=10.0.0.1\n"),
    ] {
        assert!(
            load_text("zoo.cfg", &text)
                .unwrap()
                .config
                .learners
                .are_expected()
        );
    }
}

#[test]
fn an_incomplete_protection_is_an_error() {
    let with = |lines: &str| format!("dataDir=/d\n{lines}\n");
    let own = "ssl.keyStore.location=tests/tls/server.pem";
    let trust = "ssl.trustStore.location=tests/tls/ca.pem";
    let cases = [
        (
            "secureClientPort=1",
            "zoo.cfg:2: client.tls_port needs tls.certificate (ssl.keyStore.location)",
        ),
        (
            &format!("secureClientPort=1\n{own}"),
            "zoo.cfg:2: client.tls_port needs tls.trust (ssl.trustStore.location)",
        ),
        (
            "clientPort=1\nssl.clientAuth=need",
            "zoo.cfg:3: tls.clients: client certificates need a TLS port",
        ),
        (
            "admin.forceHttps=true",
            "zoo.cfg:2: admin.https_only needs tls.certificate (ssl.keyStore.location)",
        ),
        (
            "admin.needClientAuth=true",
            "zoo.cfg:2: admin.need_certificate: plain HTTP would bypass it",
        ),
        (
            "clientPort=1\nssl.crl=true",
            "zoo.cfg:3: ssl.crl: revocation lists are not fetched",
        ),
        (
            &format!("client.portUnification=true\n{trust}\nssl.keyStore.location=/none"),
            "zoo.cfg:2: client.tls_on_port: cannot read /none",
        ),
        (
            &format!("secureClientPort=1\n{trust}\nssl.keyStore.location=tests/tls/ca.pem"),
            "zoo.cfg:2: client.tls_port: tests/tls/ca.pem contains no supported private key",
        ),
        (
            &format!("secureClientPort=1\n{trust}\n{own}\nssl.protocol=SSLv3"),
            "zoo.cfg:2: client.tls_port: tls.versions lists no supported version",
        ),
    ];
    // ZooKeeper serves HTTPS with its quorum certificate.
    let lent = zoo(&with(
        "clientPort=1\nadmin.forceHttps=true\nssl.quorum.keyStore.location=tests/tls/server.pem",
    ));
    assert!(lent.https().is_some() && lent.links.certificate.is_none());
    let required = [
        (
            "clientPort=1\nenforce.auth.enabled=true",
            "zoo.cfg:3: enforce.auth.enabled needs enforce.auth.schemes",
        ),
        (
            "clientPort=1\nenforce.auth.schemes=sasl,x509",
            "zoo.cfg:3: enforce.auth.schemes has no effect without enforce.auth.enabled",
        ),
        (
            "clientPort=1\nenforce.auth.enabled=true\nenforce.auth.schemes=,",
            "zoo.cfg:3: enforce.auth.enabled needs enforce.auth.schemes",
        ),
        (
            "clientPort=1\nenforce.auth.enabled=true\nenforce.auth.schemes=x509",
            "zoo.cfg:4: auth.required: no client can authenticate by x509",
        ),
        (
            "clientPort=1\nenforce.auth.enabled=true\nenforce.auth.schemes=sasl,ip",
            "zoo.cfg:4: auth.required: bad value",
        ),
    ];
    for (lines, want) in cases.into_iter().chain(required) {
        let line = error("zoo.cfg", &with(lines));
        assert!(line.starts_with(want), "{line}\nwanted\n{want}");
    }
    let config = zoo(&with(&format!(
        "secureClientPort=2281\n{own}\n{trust}\nssl.protocol=TLSv1.2"
    )));
    assert!(!config.client.plaintext && !config.client.uses_port() && config.client.takes_tls());
    assert_eq!(
        (config.tls.clients, config.tls.versions.as_slice()),
        (ClientAuth::Need, ["TLSv1.2".to_owned()].as_slice())
    );
    let line = error("f.toml", "[client]\nplaintext = false\n");
    assert!(
        line.starts_with("f.toml:2: client.plaintext: no client could connect"),
        "{line}"
    );
}
