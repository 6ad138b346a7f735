//! `falconer certs`: creates a CA and certificates for tests and small installations. All files are
//! in one directory, and each certificate shares a PEM file with its key. Overwrites a file only to
//! renew it, and signs only with a CA that it created.

use crate::Exit;
use clap::{Args, Subcommand};
use falconer_auth::tls::{CertificateSummary, read_store};
use falconer_runtime::logging::stderr_line;
use falconer_runtime::os::FileReplacement;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const AUTHORITY: &str = "ca.pem";
/// The CA's private key. Only this command needs it.
const AUTHORITY_KEY: &str = "ca.key";
/// No metric counts down to the CA's expiry, and a new CA must reach every client.
const AUTHORITY_DAYS: u32 = 40 * 365;
const DAY: Duration = Duration::from_secs(86_400);

/// Create TLS certificates for a small installation.
#[derive(Args, Debug)]
pub struct Certs {
    #[command(subcommand)]
    command: CertsCommand,
}

#[derive(Subcommand, Debug)]
enum CertsCommand {
    /// Create a CA: ca.pem, to distribute, and ca.key, to keep private.
    Init {
        #[command(flatten)]
        location: CertsDir,
    },
    Add(AddCertificate),
}

#[derive(Args, Debug)]
struct CertsDir {
    /// Directory of the CA and the certificates.
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
}

/// Create a certificate and key in NAME.pem: for a server with --host, otherwise for a client.
#[derive(Args, Debug)]
struct AddCertificate {
    /// Common name. ACLs identify a client as x509:CN=NAME.
    #[arg(value_name = "NAME", value_parser = name)]
    name: String,
    /// Host names and IP addresses of the server.
    #[arg(long = "host", value_name = "HOST,...", value_delimiter = ',')]
    hosts: Vec<String>,
    /// Replace the existing NAME.pem. Without --host, the new certificate has the hosts of the old
    /// one.
    #[arg(long)]
    renew: bool,
    /// Validity period in days.
    #[arg(long, value_name = "N", default_value_t = 825, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    #[command(flatten)]
    location: CertsDir,
}

/// Validates a common name, which is also used as a file name.
fn name(text: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_alphanumeric() || "-_.@ ".contains(c);
    if text.chars().all(is_plain)
        && !text.starts_with('.')
        && !text.trim().is_empty()
        && text != "ca"
    {
        Ok(text.to_owned())
    } else {
        Err("use letters, digits, spaces and -_.@ without a leading dot; \"ca\" is reserved".into())
    }
}

pub(crate) fn run(arguments: &Certs) -> Exit {
    let outcome = match &arguments.command {
        CertsCommand::Init { location } => init(&location.dir),
        CertsCommand::Add(add) => add.run(),
    };
    match outcome {
        Ok(message) => {
            // A closed pipe is not an error.
            let _ = std::io::stdout().write_all(message.as_bytes());
            Exit::Clean
        }
        Err(what) => {
            stderr_line!("{what}");
            Exit::Failed
        }
    }
}

fn init(dir: &Path) -> Result<String, String> {
    fs::create_dir_all(dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    let key = new_key()?;
    let mut number = [0; 4];
    getrandom::fill(&mut number).map_err(|error| error.to_string())?;
    // A random suffix keeps different CAs from having the same name.
    let params = authority(&format!(
        "Falconer authority {:08x}",
        u32::from_le_bytes(number)
    ));
    let certificate = params
        .self_signed(&key)
        .map_err(|error| error.to_string())?;
    write_new(&dir.join(AUTHORITY_KEY), &key.serialize_pem(), 0o600)?;
    write_new(&dir.join(AUTHORITY), &certificate.pem(), 0o644)?;
    let dir = dir.display();
    Ok(format!(
        "Give {dir}/{AUTHORITY} to servers and clients as their trust store. Keep \
         {dir}/{AUTHORITY_KEY} private: it signs certificates.\n"
    ))
}

/// A handshake with P-256 keys takes a third of the CPU time of one with P-384, the library's default.
fn new_key() -> Result<KeyPair, String> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| error.to_string())
}

fn authority(name: &str) -> CertificateParams {
    let mut params = params(name, AUTHORITY_DAYS);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Returns certificate parameters that are valid from yesterday, to tolerate clock skew.
fn params(name: &str, days: u32) -> CertificateParams {
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let mut params = CertificateParams::default();
    params.not_before = date_time_ymd(1970, 1, 1) + now - DAY;
    params.not_after = date_time_ymd(1970, 1, 1) + now + DAY * days;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.use_authority_key_identifier_extension = true;
    params
}

impl AddCertificate {
    fn run(&self) -> Result<String, String> {
        let issuer = issuer(&self.location.dir)?;
        let key = new_key()?;
        let mut params = params(&self.name, self.days);
        let file = self.location.dir.join(format!("{}.pem", self.name));
        let hosts = match (self.renew, file.exists()) {
            (false, true) => {
                return Err(format!(
                    "{} already exists; --renew replaces it",
                    file.display()
                ));
            }
            (true, false) => {
                return Err(format!(
                    "cannot renew {}, which does not exist",
                    file.display()
                ));
            }
            (true, true) if self.hosts.is_empty() => hosts_in(&file)?,
            _ => self.hosts.clone(),
        };
        let bad_host = |error| format!("--host {}: {error}", hosts.join(","));
        params.subject_alt_names = CertificateParams::new(hosts.clone())
            .map_err(bad_host)?
            .subject_alt_names;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !hosts.is_empty() {
            // Servers keep clientAuth as well, because they dial each other.
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let certificate = params
            .signed_by(&key, &issuer)
            .map_err(|error| error.to_string())?;
        let text = key.serialize_pem() + &certificate.pem();
        if self.renew {
            replace(&file, &text)
                .map_err(|error| format!("cannot replace {}: {error}", file.display()))?
        } else {
            write_new(&file, &text, 0o600)?
        }
        let file = file.display();
        Ok(if hosts.is_empty() {
            format!(
                "Created client certificate {file}; its ACL identity is x509:CN={}\n",
                self.name
            )
        } else {
            format!(
                "Created server certificate {file} for {}\n",
                hosts.join(", ")
            )
        })
    }
}

/// Loads the CA that `certs init` created in `dir`.
fn issuer(dir: &Path) -> Result<Issuer<'static, KeyPair>, String> {
    let read = |file: &str| {
        let path = dir.join(file);
        fs::read_to_string(&path).map_err(|error| {
            format!(
                "cannot read {}: {error}; create a CA with `falconer certs init`",
                path.display()
            )
        })
    };
    let certificate = read(AUTHORITY)?;
    let key = read(AUTHORITY_KEY)?;
    let foreign = || {
        format!(
            "{} was not created by `falconer certs init`: request the certificate from that CA",
            dir.join(AUTHORITY).display()
        )
    };
    let store = read_store(certificate.as_bytes(), "").map_err(|_| foreign())?;
    let summary = store
        .certificates
        .first()
        .and_then(CertificateSummary::of)
        .ok_or_else(foreign)?;
    let name = summary
        .subject
        .strip_prefix("CN=")
        .filter(|name| name.starts_with("Falconer authority "))
        .ok_or_else(foreign)?;
    let key = KeyPair::from_pem(&key).map_err(|error| {
        format!(
            "cannot parse {}: {error}",
            dir.join(AUTHORITY_KEY).display()
        )
    })?;
    Ok(Issuer::new(authority(name), key))
}

fn hosts_in(file: &Path) -> Result<Vec<String>, String> {
    let store = fs::read(file)
        .ok()
        .and_then(|bytes| read_store(&bytes, "").ok());
    let summary = store
        .as_ref()
        .and_then(|store| store.certificates.first())
        .and_then(CertificateSummary::of);
    summary
        .map(|summary| summary.names)
        .ok_or_else(|| format!("cannot read the certificate in {}", file.display()))
}

/// Replaces the file atomically and keeps its owner and mode, because a running server may reload
/// it.
fn replace(file: &Path, text: &str) -> std::io::Result<()> {
    let file = file.canonicalize()?;
    let old = file.metadata()?;
    let replacement = FileReplacement::new(&file)?;
    fchown(replacement.file(), Some(old.uid()), Some(old.gid()))?;
    replacement.file().set_permissions(old.permissions())?;
    replacement.commit(text)
}

fn write_new(file: &Path, text: &str, mode: u32) -> Result<(), String> {
    let created = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(file);
    created
        .and_then(|mut created| created.write_all(text.as_bytes()))
        .map_err(|error| format!("cannot write {}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_auth::tls::{ClientAuth, PeerTlsConfig, TlsPolicy, client_config, is_for};

    #[test]
    fn created_certificates_work_for_servers_and_clients() {
        let dir = tempfile::tempdir().unwrap();
        let location = || CertsDir {
            dir: dir.path().to_owned(),
        };
        let add = |name: &str, hosts: &[&str]| {
            let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
            AddCertificate {
                name: name.into(),
                hosts,
                renew: false,
                days: 10,
                location: location(),
            }
            .run()
        };
        assert!(
            add("early", &[])
                .unwrap_err()
                .contains("falconer certs init")
        );
        init(dir.path()).unwrap();
        assert!(add("alice", &[]).unwrap().contains("x509:CN=alice"));
        add("zk1", &["localhost", "10.0.0.1"]).unwrap();
        assert!(
            add("alice", &[]).unwrap_err().contains("exists") && init(dir.path()).is_err(),
            "nothing is overwritten"
        );
        let store = |name: &str| read_store(&fs::read(dir.path().join(name)).unwrap(), "").unwrap();
        let renew = |name: &str| {
            AddCertificate {
                name: name.into(),
                hosts: Vec::new(),
                renew: true,
                days: 10,
                location: location(),
            }
            .run()
        };
        let first = store("zk1.pem");
        assert!(renew("zk1").unwrap().contains("for localhost, 10.0.0.1") && renew("bob").is_err());
        let authority = store("ca.pem");
        let server = store("zk1.pem");
        assert_ne!(first.certificates, server.certificates);
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs();
        let link = PeerTlsConfig::new(&server, Some(&authority), true).unwrap();
        assert_eq!(
            (
                link.check_own("10.0.0.1", now),
                link.check_own("localhost", now)
            ),
            (Ok(()), Ok(()))
        );
        assert!(
            link.check_own("localhost", now + 11 * DAY.as_secs())
                .is_err()
        );
        assert!(
            is_for(&server.certificates[0], "localhost")
                && !is_for(&server.certificates[0], "elsewhere")
        );
        assert_eq!(
            falconer_auth::tls::check_chain(&server.certificates, &authority, now),
            Ok(())
        );
        client_config(&authority, Some(&store("alice.pem"))).unwrap();
        let policy = TlsPolicy {
            clients: ClientAuth::Need,
            versions: Vec::new(),
            ciphers: Vec::new(),
        };
        falconer_auth::tls::TlsAcceptor::new(&policy, &server, &authority).unwrap();
    }
}
