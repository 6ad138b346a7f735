//! Finds out whether the certificates, keys and secrets on disk would work after a restart. The
//! running server keeps those that it has loaded, so its own state does not show that.
//!
//! The result is public, so it names no file.

use crate::peer::links::PeerCredentials;
use falconer_client::TlsSettings;
use falconer_client::config::jaas::{BadJaas, JaasSection};
use falconer_client::config::text_file;
use falconer_config::Settings;
use std::fs::File;
use std::path::PathBuf;

/// Unchanged files are parsed again after this long. Decrypting a key store takes too long for every
/// status request.
const PARSED_KEPT_S: i64 = 60;

/// Returns what is wrong at a Unix time.
type Check = Box<dyn FnMut(i64) -> Option<String> + Send>;

pub(crate) struct CredentialCheck(Vec<Check>);

impl CredentialCheck {
    pub(crate) fn of(config: &Settings) -> CredentialCheck {
        let mut checks = Vec::new();
        if config.ensemble.is_some() {
            checks.push(for_peers(config.clone()));
        }
        if config.client.takes_tls() {
            checks.push(for_port("client port", config.tls.tls()));
        }
        checks.extend(config.https().map(|tls| for_port("admin port", tls)));
        let keytab = config
            .sasl
            .kerberos
            .as_ref()
            .map(|service| service.keytab.clone());
        checks.extend(keytab.map(for_keytab));
        let jaas_file = config.sasl.jaas_file.clone();
        checks.extend(jaas_file.map(|file| for_jaas(file, config.sasl.jaas_section.clone())));
        CredentialCheck(checks)
    }

    pub(crate) fn problem(&mut self, unix_s: i64) -> Option<String> {
        self.0.iter_mut().find_map(|check| check(unix_s))
    }
}

fn for_peers(config: Settings) -> Check {
    let mut parsed = Parsed(None);
    Box::new(move |unix_s| {
        let Ok(files) = config.read_link_files() else {
            return Some(
                "its peer secret or peer certificate files are unreadable or not private".into(),
            );
        };
        let parse = |files: &_| PeerCredentials::from_files(&config, files).ok();
        let Some(credentials) = parsed.of(files, unix_s, parse) else {
            return Some("its peer certificate on disk has expired or is not valid for it".into());
        };
        let why = credentials.tls.as_ref()?.validity_problem(unix_s)?;
        Some(format!("its peer certificate on disk {why}"))
    })
}

fn for_port(port: &'static str, tls: TlsSettings) -> Check {
    let mut parsed = Parsed(None);
    Box::new(move |unix_s| {
        let files = tls.read().ok();
        let acceptor =
            files.and_then(|files| parsed.of(files, unix_s, |files| tls.acceptor(files).ok()));
        let Some(acceptor) = acceptor else {
            return Some(format!("the TLS files of its {port} cannot be loaded"));
        };
        let why = acceptor.validity_problem(unix_s)?;
        Some(format!("the certificate of its {port} on disk {why}"))
    })
}

fn for_keytab(file: PathBuf) -> Check {
    Box::new(move |_| {
        File::open(&file)
            .err()
            .map(|_| "its keytab cannot be read".into())
    })
}

fn for_jaas(file: PathBuf, section: String) -> Check {
    Box::new(move |_| {
        let Ok(text) = text_file::read(&file) else {
            return Some("its JAAS file cannot be read".into());
        };
        match JaasSection::parse(&text, &section) {
            // A server starts without its section.
            Ok(_) | Err(BadJaas::NoSection(_)) => None,
            Err(_) => Some("its JAAS file is not valid".into()),
        }
    })
}

/// The contents of some files, when they were parsed, and the result.
struct Parsed<F, T>(Option<(F, i64, Option<T>)>);

impl<F: PartialEq, T> Parsed<F, T> {
    fn of(&mut self, files: F, unix_s: i64, parse: impl FnOnce(&F) -> Option<T>) -> Option<&T> {
        self.0
            .take_if(|(known, at_s, _)| *known != files || (unix_s - *at_s).abs() >= PARSED_KEPT_S);
        let (_, _, parsed) = self.0.get_or_insert_with(|| {
            let parsed = parse(&files);
            (files, unix_s, parsed)
        });
        parsed.as_ref()
    }
}
