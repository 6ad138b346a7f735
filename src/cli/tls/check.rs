//! `falconer tls check`: diagnoses a TLS connection step by step and suggests remedies. It
//! continues after a failed check, so that one run reports every problem that a client can observe.

use crate::output::CommandOutput;
use crate::tls_options::{TlsOptions, host};
use crate::{CliError, Exit};
use clap::{Args, Subcommand};
use falconer_admin::date::date;
use falconer_auth::tls::{
    BadCertificate, CertificateSummary, HandshakeProbe, KeyStore, check_chain, is_ca, is_for,
    meaning,
};
use falconer_runtime::logging::stderr_line;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConnection, StreamOwned};
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Timeout of each step that waits for the server.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for a greeting from a server that speaks first.
const GREETING: Duration = Duration::from_millis(500);
const DAY_S: i64 = 86_400;
/// Certificates that expire within this many days are pointed out.
const SOON_DAYS: i64 = 30;

/// Diagnose TLS problems.
#[derive(Args, Debug)]
pub struct TlsCommand {
    #[command(subcommand)]
    command: TlsSubcommand,
}

#[derive(Subcommand, Debug)]
enum TlsSubcommand {
    Check(TlsCheck),
}

/// Connect to a server with TLS and report each check, with remedies.
#[derive(Args, Debug)]
struct TlsCheck {
    /// TLS port of the server to check.
    #[arg(value_name = "HOST:PORT")]
    server: String,
    #[command(flatten)]
    tls: TlsOptions,
}

/// Exits with 0 if a client with these files could connect to the server, and with 1 otherwise.
pub(crate) fn run(command: &TlsCommand) -> Exit {
    let TlsSubcommand::Check(check) = &command.command;
    let mut out = CommandOutput::new(false, false);
    out.ignore_closed_pipe();
    match check.run(&mut out) {
        Ok(true) => Exit::Clean,
        Ok(false) => Exit::Failed,
        Err(error) => {
            stderr_line!("{error}");
            error.exit()
        }
    }
}

/// Prints results as they arrive and tracks whether all checks passed.
struct CheckReport<'a> {
    out: &'a mut dyn Write,
    good: bool,
}

impl CheckReport<'_> {
    fn record(&mut self, is_good: bool, what: &str) -> io::Result<()> {
        self.good &= is_good;
        writeln!(self.out, "{} {what}", if is_good { "ok  " } else { "FAIL" })?;
        self.out.flush()
    }

    /// Prints an informational line.
    fn note(&mut self, what: &str) -> io::Result<()> {
        writeln!(self.out, "     {what}")?;
        self.out.flush()
    }

    /// Reports a certificate's validity period. `label` names the certificate, and `remedy` applies
    /// if it has expired.
    fn record_validity(
        &mut self,
        summary: &CertificateSummary,
        now: i64,
        label: &str,
        remedy: &str,
    ) -> io::Result<()> {
        let (first, last) = summary.valid_unix_s;
        match (last - now) / DAY_S {
            _ if now < first => self.record(
                false,
                &format!(
                    "{label} is not valid before {}: check the clocks",
                    date(first * 1000)
                ),
            ),
            _ if now > last => self.record(
                false,
                &format!("{label} was valid until {}: {remedy}", date(last * 1000)),
            ),
            0 => self.record(
                true,
                &format!("{label} is valid until {}", date(last * 1000)),
            ),
            days if days < SOON_DAYS => self.record(
                true,
                &format!("{label} is valid, but only for {days} more days"),
            ),
            days => self.record(true, &format!("{label} is valid for {days} more days")),
        }
    }
}

/// A handshake attempt that accepts any server certificate.
struct HandshakeAttempt {
    version: &'static str,
    /// Observations from the handshake, even if it failed.
    seen: Arc<HandshakeProbe>,
    outcome: io::Result<StreamOwned<ClientConnection, TcpStream>>,
}

impl TlsCheck {
    fn run(&self, out: &mut dyn Write) -> Result<bool, CliError> {
        let (own, trusted) = self.tls.access()?.stores()?;
        let mut report = CheckReport { out, good: true };
        if let Err(error) = self.connect() {
            report.record(
                false,
                &format!(
                    "cannot connect to {}: {}",
                    self.server,
                    self.explain_unreachable(&error)
                ),
            )?;
            return Ok(false);
        }
        report.record(true, &format!("connected to {}", self.server))?;
        let mut attempts = Vec::new();
        for version in ["TLSv1.3", "TLSv1.2"] {
            attempts.push(self.attempt(version, own.as_ref())?);
        }
        let versions: Vec<&str> = attempts
            .iter()
            .filter(|attempt| !attempt.seen.shown().is_empty())
            .map(|attempt| attempt.version)
            .collect();
        let best = attempts
            .iter()
            .position(|attempt| !attempt.seen.shown().is_empty())
            .unwrap_or(0);
        let HandshakeAttempt { seen, outcome, .. } = attempts.swap_remove(best);
        if versions.is_empty() {
            let error = outcome
                .err()
                .unwrap_or_else(|| ErrorKind::InvalidData.into());
            report.record(false, &format!("no TLS: {}", self.explain_no_tls(&error)))?;
            return Ok(false);
        }
        report.record(
            true,
            &format!("the server supports {}", versions.join(" and ")),
        )?;
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |since| since.as_secs() as i64);
        self.check_certificate(seen.shown(), trusted.as_ref(), now, &mut report)?;
        if let Some(summary) = seen
            .own()
            .filter(|_| seen.was_asked())
            .and_then(CertificateSummary::of)
        {
            report.note(&format!(
                "client certificate: {}, issued by {}",
                summary.subject, summary.issuer
            ))?;
            report.record_validity(&summary, now, "your certificate", "get a new one")?;
        }
        let refusal = outcome
            .and_then(|mut stream| check_session_survives(&mut stream))
            .err();
        // If the server requested no certificate, a plain disconnect is not a TLS failure.
        let refusal = refusal.filter(|error| {
            seen.was_asked()
                || error
                    .get_ref()
                    .is_some_and(|inner| inner.is::<rustls::Error>())
        });
        match (refusal, seen.was_asked(), seen.own().is_some()) {
            (Some(_), true, false) => report.record(
                false,
                "the server requires a client certificate: pass --tls-cert",
            )?,
            (Some(error), ..) => report.record(false, &describe_error(&error))?,
            (None, true, true) => report.record(true, "the server accepts your certificate")?,
            (None, true, false) => report.record(
                true,
                "the server requests a client certificate but does not require one",
            )?,
            (None, false, _) => report.record(true, "the server requests no client certificate")?,
        }
        Ok(report.good)
    }

    fn connect(&self) -> io::Result<TcpStream> {
        let stream = falconer_runtime::survey::connect(&self.server, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(stream)
    }

    fn explain_unreachable(&self, error: &io::Error) -> String {
        match error.kind() {
            ErrorKind::InvalidInput => "expected HOST:PORT".into(),
            ErrorKind::ConnectionRefused => "connection refused; check that the server is running \
                and that this is its TLS port (secureClientPort)"
                .into(),
            ErrorKind::TimedOut => "timed out; check the address and any firewall".into(),
            // Errors without an OS error code come from name resolution.
            _ if error.raw_os_error().is_none() => {
                format!("cannot resolve {} ({error})", host(&self.server))
            }
            _ => error.to_string(),
        }
    }

    fn attempt(
        &self,
        version: &'static str,
        own: Option<&KeyStore>,
    ) -> Result<HandshakeAttempt, CliError> {
        let (seen, config) = HandshakeProbe::new(version, own)
            .map_err(|error| CliError::Usage(format!("--tls-cert {error}")))?;
        let handshake = || {
            let name =
                ServerName::try_from(host(&self.server).to_owned()).map_err(io::Error::other)?;
            let mut stream = StreamOwned::new(
                ClientConnection::new(config, name).map_err(io::Error::other)?,
                self.connect()?,
            );
            while stream.conn.is_handshaking() {
                stream.conn.complete_io(&mut stream.sock)?;
            }
            Ok(stream)
        };
        let outcome = handshake();
        Ok(HandshakeAttempt {
            version,
            seen,
            outcome,
        })
    }

    /// Runs the checks that a client applies to the server's certificate.
    fn check_certificate(
        &self,
        chain: &[CertificateDer<'_>],
        trusted: Option<&KeyStore>,
        now: i64,
        report: &mut CheckReport<'_>,
    ) -> io::Result<()> {
        let Some((own, summary)) = chain
            .first()
            .and_then(|own| Some((own, CertificateSummary::of(own)?)))
        else {
            return report.record(false, "cannot parse the server's certificate: replace it");
        };
        report.note(&format!(
            "server certificate: {}, issued by {}",
            summary.subject, summary.issuer
        ))?;
        let host = host(&self.server);
        match (is_for(own, host), &summary.names[..]) {
            (true, []) => report.record(
                true,
                &format!("the common name matches {host}; some clients also need a subjectAltName"),
            )?,
            (true, _) => report.record(true, &format!("the certificate matches {host}"))?,
            (false, []) => report.record(
                false,
                "the certificate has no subjectAltName: issue one with the server's host name",
            )?,
            (false, names) => {
                let names = names.join(", ");
                report.record(
                    false,
                    &format!(
                        "the certificate is for {names}, not {host}: use one of those, or add \
                         {host}"
                    ),
                )?;
            }
        }
        report.record_validity(
            &summary,
            now,
            "the certificate",
            "the server needs a new one",
        )?;
        let (first, last) = summary.valid_unix_s;
        match trusted.map(|trusted| {
            (
                check_chain(chain, trusted, now.clamp(first, last) as u64),
                trusted,
            )
        }) {
            None => report.note("the issuer was not verified: pass --tls-ca"),
            Some((Ok(()), _)) => report.record(true, "the certificate is trusted by --tls-ca"),
            Some((Err(bad), trusted)) => report.record(false, &explain_untrusted(bad, trusted)),
        }
    }

    /// Explains why the server sent no certificate, probing in plain text to identify the service.
    fn explain_no_tls(&self, error: &io::Error) -> String {
        let refusal = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>());
        if let Some(refusal @ rustls::Error::AlertReceived(_)) = refusal {
            return meaning(refusal);
        }
        if let Ok(greeting) = self.probe_plain_text(b"", GREETING) {
            return format!("another service sent a plain text greeting: {greeting:?}");
        }
        if let Ok(response) = self.probe_plain_text(b"GET / HTTP/1.0\r\n\r\n", TIMEOUT)
            && response.starts_with("HTTP/")
        {
            return "this is a plain HTTP port; set admin.forceHttps to enable TLS on the admin \
                    port"
                .into();
        }
        match self.probe_plain_text(b"srvr", TIMEOUT) {
            Ok(_) => "this is a plain text client port; connect to secureClientPort, or set \
                      client.portUnification"
                .into(),
            Err(_) => describe_error(error),
        }
    }

    /// Sends a plain text request and returns the first line of the response.
    fn probe_plain_text(&self, request: &[u8], timeout: Duration) -> io::Result<String> {
        let mut stream = self.connect()?;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(request)?;
        let mut response = [0; 200];
        let count = stream.read(&mut response)?;
        let text = String::from_utf8_lossy(&response[..count]);
        text.lines()
            .next()
            .map(|line| line.trim_end().to_owned())
            .ok_or_else(|| ErrorKind::UnexpectedEof.into())
    }
}

/// Checks that the session survives the handshake. In TLS 1.3, a client learns only afterwards that
/// its certificate was rejected.
fn check_session_survives(stream: &mut StreamOwned<ClientConnection, TcpStream>) -> io::Result<()> {
    stream.write_all(b"ruok")?;
    stream.flush()?;
    match stream.read(&mut [0; 64]) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        // The server is waiting for more input.
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        outcome => outcome.map(drop),
    }
}

fn explain_untrusted(bad: BadCertificate, trusted: &KeyStore) -> String {
    match bad {
        BadCertificate::Foreign => {
            let describe = |der| {
                Some(
                    CertificateSummary::of(der)?.subject
                        + if is_ca(der) {
                            ""
                        } else {
                            " (not a CA: valid only for itself)"
                        },
                )
            };
            let names: Vec<String> = trusted.trusted.iter().filter_map(describe).collect();
            format!(
                "the certificate was not issued by a CA in --tls-ca, which contains {}",
                names.join("; ")
            )
        }
        BadCertificate::Purpose => {
            "the certificate's extendedKeyUsage lacks serverAuth: issue a server certificate".into()
        }
        BadCertificate::Revoked => "the certificate was revoked: the server needs a new one".into(),
        BadCertificate::Expired => "an issuer's certificate has expired".into(),
        _ => "the certificate is corrupt, or has an obsolete signature algorithm: issue it again"
            .into(),
    }
}

fn describe_error(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(error) => meaning(error),
        None => match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                "the server closed the connection: see its log".into()
            }
            ErrorKind::WouldBlock => {
                "the server did not respond; check that this is a TLS port".into()
            }
            _ => error.to_string(),
        },
    }
}
