//! `falconer tls check`: why a client and a server do not get on with TLS, step by step, and what to do. It goes on after the first thing that is
//! wrong, so that one look names them all.
//! Refuses to guess what the server's settings are: its log says more.

use super::secured::{Tls, host};
use super::{CliError, Exit};
use crate::admin::date::date;
use crate::logging::tell_line;
use crate::tls::{BadCertificate, Onlooker, Shown, Store, check_chain, is_ca, is_for, meaning};
use clap::{Args, Subcommand};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConnection, StreamOwned};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// For each step that waits for the server.
const PATIENCE: Duration = Duration::from_secs(3);
/// For a server that speaks first to do so.
const GREETING: Duration = Duration::from_millis(500);
const DAY_S: i64 = 86_400;
/// A certificate that ends within so many days is worth a word.
const SOON_DAYS: i64 = 30;

/// Find out why TLS fails.
#[derive(Args, Debug)]
pub struct TlsCommand {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand, Debug)]
enum What {
    Check(Check),
}

/// Try to speak TLS with a server and say what works, what does not, and what to do.
#[derive(Args, Debug)]
struct Check {
    #[arg(value_name = "HOST:PORT")]
    server: String,
    #[command(flatten)]
    tls: Tls,
}

/// Exit code 0 if a client with these files would get on with the server, else 1.
pub fn run(command: &TlsCommand) -> Exit {
    let What::Check(check) = &command.what;
    match check.run(&mut io::stdout().lock()) {
        Ok(true) => Exit::Clean,
        Ok(false) => Exit::Failed,
        Err(error) if error.is_closed_pipe() => Exit::Clean,
        Err(error) => {
            tell_line!("{error}");
            error.exit()
        }
    }
}

/// Lines as they come, and whether all were good.
struct Report<'a> {
    out: &'a mut dyn Write,
    good: bool,
}

impl Report<'_> {
    fn say(&mut self, is_good: bool, what: &str) -> io::Result<()> {
        self.good &= is_good;
        writeln!(self.out, "{} {what}", if is_good { "ok  " } else { "FAIL" })
    }

    /// Neither good nor bad.
    fn note(&mut self, what: &str) -> io::Result<()> {
        writeln!(self.out, "     {what}")
    }

    /// When a certificate is good. `its` and `remedy` are about whose it is.
    fn say_dates(&mut self, shown: &Shown, now: i64, its: &str, remedy: &str) -> io::Result<()> {
        let (first, last) = shown.valid_unix_s;
        match (last - now) / DAY_S {
            _ if now < first => self.say(false, &format!("{its} is not valid before {}: are the clocks right?", date(first * 1000))),
            _ if now > last => self.say(false, &format!("{its} was valid until {}: {remedy}", date(last * 1000))),
            days if days < SOON_DAYS => self.say(true, &format!("{its} is valid, but only for {days} more days")),
            days => self.say(true, &format!("{its} is valid for {days} more days")),
        }
    }
}

/// An attempt at a session, in which every certificate of the server's is good.
struct Attempt {
    version: &'static str,
    /// What was seen, however it ended.
    seen: Arc<Onlooker>,
    outcome: io::Result<StreamOwned<ClientConnection, TcpStream>>,
}

impl Check {
    fn run(&self, out: &mut dyn Write) -> Result<bool, CliError> {
        let (own, trusted) = self.tls.access()?.stores()?;
        let mut report = Report { out, good: true };
        if let Err(error) = self.connect() {
            report.say(false, &format!("{} cannot be reached: {}", self.server, self.why_unreachable(&error)))?;
            return Ok(false);
        }
        report.say(true, &format!("{} can be reached", self.server))?;
        let mut attempts = Vec::new();
        for version in ["TLSv1.3", "TLSv1.2"] {
            attempts.push(self.attempt(version, own.as_ref())?);
        }
        let spoken: Vec<&str> = attempts.iter().filter(|attempt| !attempt.seen.shown().is_empty()).map(|attempt| attempt.version).collect();
        let best = attempts.iter().position(|attempt| !attempt.seen.shown().is_empty()).unwrap_or(0);
        let Attempt { seen, outcome, .. } = attempts.swap_remove(best);
        if spoken.is_empty() {
            let error = outcome.err().unwrap_or_else(|| ErrorKind::InvalidData.into());
            report.say(false, &format!("no TLS: {}", self.why_no_tls(&error)))?;
            return Ok(false);
        }
        report.say(true, &format!("it speaks {}", spoken.join(" and ")))?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64);
        self.look_at(seen.shown(), trusted.as_ref(), now, &mut report)?;
        if let Some(shown) = seen.own().filter(|_| seen.was_asked()).and_then(Shown::of) {
            report.note(&format!("it asks for a certificate, and is shown {}, signed by {}", shown.subject, shown.issuer))?;
            report.say_dates(&shown, now, "yours", "get a new one")?;
        }
        let refusal = outcome.and_then(|mut stream| listen(&mut stream)).err();
        // Who has not asked may close for any reason.
        let refusal = refusal.filter(|error| seen.was_asked() || error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()));
        match (refusal, seen.was_asked(), seen.own().is_some()) {
            (Some(_), true, false) => report.say(false, "the server wants to see a certificate: --tls-cert names one")?,
            (Some(error), ..) => report.say(false, &in_words(&error))?,
            (None, true, true) => report.say(true, "it takes yours")?,
            (None, true, false) => report.say(true, "it asks for a certificate, and goes on without one")?,
            (None, false, _) => report.say(true, "it asks for no certificate")?,
        }
        Ok(report.good)
    }

    fn connect(&self) -> io::Result<TcpStream> {
        let address = self.server.to_socket_addrs()?.next().ok_or(ErrorKind::NotFound)?;
        let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        Ok(stream)
    }

    fn why_unreachable(&self, error: &io::Error) -> String {
        match error.kind() {
            ErrorKind::InvalidInput => "wanted is HOST:PORT".into(),
            ErrorKind::ConnectionRefused => {
                "nothing listens there. Does the server run, and is this its port for TLS (secureClientPort)?".into()
            }
            ErrorKind::TimedOut => "no answer. Is the address right, and does a firewall let you through?".into(),
            // What has no number comes from looking up the name.
            _ if error.raw_os_error().is_none() => format!("{} has no address ({error})", host(&self.server)),
            _ => error.to_string(),
        }
    }

    fn attempt(&self, version: &'static str, own: Option<&Store>) -> Result<Attempt, CliError> {
        let (seen, config) = Onlooker::new(version, own).map_err(|error| CliError::Usage(format!("--tls-cert {error}")))?;
        let shake_hands = || {
            let name = ServerName::try_from(host(&self.server).to_owned()).map_err(io::Error::other)?;
            let mut stream = StreamOwned::new(ClientConnection::new(config, name).map_err(io::Error::other)?, self.connect()?);
            while stream.conn.is_handshaking() {
                stream.conn.complete_io(&mut stream.sock)?;
            }
            Ok(stream)
        };
        let outcome = shake_hands();
        Ok(Attempt { version, seen, outcome })
    }

    /// What a client would check of the server's certificate.
    fn look_at(&self, chain: &[CertificateDer<'_>], trusted: Option<&Store>, now: i64, report: &mut Report<'_>) -> io::Result<()> {
        let Some((own, shown)) = chain.first().and_then(|own| Some((own, Shown::of(own)?))) else {
            return report.say(false, "its certificate cannot be read: the server needs another");
        };
        report.note(&format!("it shows {}, signed by {}", shown.subject, shown.issuer))?;
        let host = host(&self.server);
        match (is_for(own, host), &shown.names[..]) {
            (true, _) => report.say(true, &format!("the certificate names {host}"))?,
            (false, []) => report.say(false, "the certificate names no host (subjectAltName): the server needs one that does")?,
            (false, names) => {
                let names = names.join(", ");
                report.say(false, &format!("the certificate does not name {host}, but {names}: connect to that, or have {host} added"))?;
            }
        }
        report.say_dates(&shown, now, "it", "the server needs a new one")?;
        let (first, last) = shown.valid_unix_s;
        match trusted.map(|trusted| (check_chain(chain, trusted, now.clamp(first, last) as u64), trusted)) {
            None => report.note("who signed it was not checked: --tls-ca names whom you trust"),
            Some((Ok(()), _)) => report.say(true, "it comes from an authority in --tls-ca"),
            Some((Err(bad), trusted)) => report.say(false, &why_not_trusted(bad, trusted)),
        }
    }

    /// Why there was not even a certificate. What else answers there is asked in plain text.
    fn why_no_tls(&self, error: &io::Error) -> String {
        let refusal = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        if let Some(refusal @ rustls::Error::AlertReceived(_)) = refusal {
            return meaning(refusal);
        }
        if let Ok(greeting) = self.ask(b"", GREETING) {
            return format!("another service answers, which speaks first and in plain text: {greeting:?}");
        }
        if let Ok(answer) = self.ask(b"GET / HTTP/1.0\r\n\r\n", PATIENCE)
            && answer.starts_with("HTTP/")
        {
            return "this is a port for HTTP without TLS. With admin.forceHttps the one for operators has it".into();
        }
        match self.ask(b"srvr", PATIENCE) {
            Ok(_) => "this is a port for clients in plain text. secureClientPort is the one for TLS, or client.portUnification lets this take both".into(),
            Err(_) => in_words(error),
        }
    }

    /// The first line of the answer to something in plain text.
    fn ask(&self, question: &[u8], patience: Duration) -> io::Result<String> {
        let mut stream = self.connect()?;
        stream.set_read_timeout(Some(patience))?;
        stream.write_all(question)?;
        let mut answer = [0; 200];
        let count = stream.read(&mut answer)?;
        let text = String::from_utf8_lossy(&answer[..count]);
        text.lines().next().map(|line| line.trim_end().to_owned()).ok_or_else(|| ErrorKind::UnexpectedEof.into())
    }
}

/// Whether the server goes on after the handshake: in TLS 1.3 a client learns only then what it thinks of a certificate.
fn listen(stream: &mut StreamOwned<ClientConnection, TcpStream>) -> io::Result<()> {
    stream.write_all(b"ruok")?;
    stream.flush()?;
    match stream.read(&mut [0; 64]) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        // It waits for more.
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        heard => heard.map(drop),
    }
}

fn why_not_trusted(bad: BadCertificate, trusted: &Store) -> String {
    match bad {
        BadCertificate::Foreign => {
            let describe = |der| Some(Shown::of(der)?.subject + if is_ca(der) { "" } else { " (not a CA: valid only for itself)" });
            let names: Vec<String> = trusted.trusted.iter().filter_map(describe).collect();
            format!("it does not come from an authority in --tls-ca, which has {}", names.join("; "))
        }
        BadCertificate::Purpose => "it is not for servers (extendedKeyUsage without serverAuth): the server needs another".into(),
        BadCertificate::Revoked => "it has been revoked: the server needs a new certificate".into(),
        BadCertificate::Expired => "a certificate that it was signed with has expired".into(),
        _ => "it cannot be used: it is damaged, of X.509 version 1, or signed in an old way. Have it signed again".into(),
    }
}

fn in_words(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(error) => meaning(error),
        None => match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                "the server closes the connection; its log says why".into()
            }
            ErrorKind::WouldBlock => "the server does not answer; is this a port for TLS?".into(),
            _ => error.to_string(),
        },
    }
}
