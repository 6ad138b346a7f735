//! Tests of peer authentication with three server processes. A peer with a bad certificate is
//! rejected and named in the other servers' logs. Certificates and the peer secret can be rotated
//! at run time.

use crate::process::ensemble::{Ensemble, EnsembleSpec};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

fn file(name: &str) -> String {
    format!("{}/tests/tls/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn section(certificate: &str, more: &str) -> String {
    format!(
        "[links]\ncertificate = {certificate:?}\ntrust = {:?}\n{more}",
        file("ca.pem")
    )
}

#[test]
fn a_peer_with_an_invalid_certificate_is_rejected_and_logged() {
    let good = section(&file("server.pem"), "");
    let mut ensemble = Ensemble::of(&EnsembleSpec {
        settings: good.clone(),
        ..EnsembleSpec::voters(3)
    });
    ensemble.wait_until_all_admitted();
    let cases = [
        (
            section(&file("expired.pem"), "accept_uncertified = true\n"),
            "peer=3 address=127.0.0.1 error=its certificate has expired",
        ),
        (
            section(&file("foreign.pem"), "accept_uncertified = true\n"),
            "peer=3 address=127.0.0.1 error=its certificate was not issued by a CA",
        ),
        (
            section(&file("alice.pem"), "accept_uncertified = true\n"),
            "peer=3 address=127.0.0.1 error=its certificate does not match its host",
        ),
        (
            String::new(),
            "it does not speak TLS: it is not a Falconer server",
        ),
    ];
    for (settings, complaint) in cases {
        ensemble.terminate(3);
        ensemble.rewrite_settings(3, &settings);
        ensemble.launch(3);
        ensemble.wait_until_logged(1, complaint);
        ensemble.wait_until_logged(2, complaint);
        assert_eq!(ensemble.mode(3), "", "a rejected peer serves no clients");
    }
    ensemble.terminate(3);
    ensemble.rewrite_settings(3, &section(&file("expired.pem"), ""));
    let (code, output) = ensemble.fails_to_start(3);
    assert!(
        code == Some(2) && output.contains("peers would reject server 3"),
        "{output}"
    );
    ensemble.rewrite_settings(3, &good);
    ensemble.launch(3);
    ensemble.wait_until_all_admitted();
}

#[test]
fn a_peer_that_is_no_longer_trusted_is_disconnected() {
    let dir = crate::process::data_dir();
    let trust = dir.path().join("trust.pem");
    let put = |names: &[&str]| {
        fs::write(
            &trust,
            names
                .iter()
                .flat_map(|name| fs::read(file(name)).unwrap())
                .collect::<Vec<u8>>(),
        )
        .unwrap()
    };
    put(&["ca.pem", "self.pem"]);
    let with = |name: &str| {
        format!(
            "[links]\ncertificate = {:?}\ntrust = {trust:?}\ncheck_names = false\n",
            file(name)
        )
    };
    let mut ensemble = Ensemble::of(&EnsembleSpec {
        settings: with("server.pem"),
        ..EnsembleSpec::voters(3)
    });
    ensemble.terminate(3);
    ensemble.rewrite_settings(3, &with("self.pem"));
    ensemble.launch(3);
    ensemble.wait_until_all_admitted();
    put(&["ca.pem"]);
    for id in [1, 2] {
        ensemble.signal(id, "-HUP");
        ensemble.wait_until_logged(id, "its certificate was not issued by a CA");
    }
    ensemble.wait_for("server 3 stops serving", |ensemble| {
        ensemble.mode(3).is_empty().then_some(())
    });
    ensemble.wait_for_leader();
}

#[test]
fn rotating_the_secret_and_certificates_keeps_all_peers() {
    let dir = crate::process::data_dir();
    let put = |name: &str, text: &[u8]| {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        path.display().to_string()
    };
    let secret = put("secret", b"the first secret of this small ensemble\n");
    let certificate = put("own.pem", &fs::read(file("server.pem")).unwrap());
    let settings = section(
        &certificate,
        &format!("[replication]\npeer_secret_file = {secret:?}\n"),
    );
    let mut ensemble = Ensemble::of(&EnsembleSpec {
        settings,
        ..EnsembleSpec::voters(3)
    });
    // All three servers share the files and reload them on SIGHUP.
    let change = |ensemble: &mut Ensemble, round: usize| {
        for id in ensemble.ids() {
            ensemble.signal(id, "-HUP");
            ensemble.wait_for("the change is seen", |ensemble| {
                (ensemble.log(id).matches("reloaded credentials").count() >= round).then_some(())
            });
        }
    };
    put("secret.old", b"the first secret of this small ensemble\n");
    put("secret", b"the second secret of this small ensemble\n");
    put("own.pem", &fs::read(file("renewed.pem")).unwrap());
    change(&mut ensemble, 1);
    fs::remove_file(Path::new(&format!("{secret}.old"))).unwrap();
    change(&mut ensemble, 2);
    ensemble.wait_until_all_admitted();
    // A partially written file is ignored.
    put("own.pem", b"-----BEGIN CERTIFICATE-----\nMII");
    ensemble.signal(1, "-HUP");
    ensemble.wait_until_logged(1, "keeping the previous ones");
    put("own.pem", &fs::read(file("renewed.pem")).unwrap());
    ensemble.terminate(3);
    ensemble.launch(3);
    ensemble.wait_until_all_admitted();
}
