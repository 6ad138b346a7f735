//! TLS for the client commands, as a transparent tunnel. Two threads copy bytes between a loopback socket and the server, so that the
//! caller gets a plain socket that it can read and write concurrently. There is no fallback to plain text.

use crate::access::ClientSettings;
use crate::error::CliError;
use clap::Args;
use falconer_auth::tls::meaning;
use falconer_runtime::config::Password;
use falconer_runtime::logging::tell_line;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Error};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

/// Larger than the largest TLS record.
const BUFFER_BYTES: usize = 20 << 10;

/// TLS options and the client configuration file.
#[derive(Args, Clone, Debug)]
pub struct TlsOptions {
    /// Use TLS, and verify the server against this trust store (PEM, PKCS#12 or JKS).
    #[arg(long, value_name = "FILE", env = "FALCONER_TLS_CA", hide_env_values = true)]
    tls_ca: Option<PathBuf>,
    /// Client certificate to present to the server.
    #[arg(long, value_name = "FILE", env = "FALCONER_TLS_CERT", hide_env_values = true)]
    tls_cert: Option<PathBuf>,
    /// Private key of the client certificate, if it is in a separate file.
    #[arg(long, value_name = "FILE", env = "FALCONER_TLS_KEY", hide_env_values = true, requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Password of the TLS files.
    #[arg(long, value_name = "PASSWORD", env = "FALCONER_TLS_PASSWORD", hide_env_values = true)]
    tls_password: Option<String>,
    /// Read defaults for TLS files, passwords and other options from this file (TOML or ZooKeeper client properties).
    #[arg(long, value_name = "FILE", alias = "client-configuration", env = "FALCONER_CLIENT_CONFIG", hide_env_values = true)]
    client_config: Option<PathBuf>,
}

impl TlsOptions {
    /// Returns the options, with defaults from `--client-config` or else from the user's configuration file.
    pub fn access(&self) -> Result<ClientSettings, CliError> {
        if self.client_config.is_some() { self.named_access() } else { ClientSettings::read_own().map(|own| self.over(own)) }
    }

    /// Like [`TlsOptions::access`], but never reads the user's configuration file implicitly.
    pub fn named_access(&self) -> Result<ClientSettings, CliError> {
        let named = self.client_config.as_deref().map(ClientSettings::read).transpose()?;
        Ok(self.over(named.unwrap_or_default()))
    }

    /// Returns the servers to query for status, from `option` or else from the configuration file, and the TLS configuration.
    pub fn servers(&self, option: Option<&str>) -> Result<(Vec<String>, Option<Arc<ClientConfig>>), CliError> {
        let access = self.access()?;
        // Drop the chroot suffix.
        let list = option.unwrap_or(&access.server).split('/').next().unwrap_or_default();
        Ok((list.split(',').map(|address| address.trim().to_owned()).collect(), access.tls_config()?))
    }

    fn over(&self, mut access: ClientSettings) -> ClientSettings {
        let tls = &mut access.tls;
        if self.tls_ca.is_some() {
            (tls.trust, tls.trust_password, tls.trust_password_file) = (self.tls_ca.clone(), Password::default(), None);
        }
        if self.tls_cert.is_some() {
            (tls.certificate, tls.key) = (self.tls_cert.clone(), self.tls_key.clone());
            (tls.password, tls.password_file) = (Password::default(), None);
        }
        if let Some(password) = &self.tls_password {
            (tls.password, tls.password_file) = (Password(password.clone()), None);
            (tls.trust_password, tls.trust_password_file) = (Password(password.clone()), None);
        }
        access
    }
}

/// Returns the host of `HOST:PORT`.
pub fn host(server: &str) -> &str {
    let host = server.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']')).map_or(server, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Starts TLS on `stream`, which is connected to `server`, and returns a socket that carries the plaintext.
pub fn tunnel(mut stream: TcpStream, server: &str, config: Arc<ClientConfig>, timeout: Duration) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    let name = ServerName::try_from(host(server).to_owned()).map_err(io::Error::other)?;
    let mut tls = ClientConnection::new(config, name).map_err(io::Error::other)?;
    while tls.is_handshaking() {
        tls.complete_io(&mut stream).map_err(explained)?;
    }
    stream.set_read_timeout(None)?;
    let tls = Arc::new(Mutex::new(tls));
    let (near, far) = pair()?;
    let (mut reader, mut writer, incoming) = (stream.try_clone()?, far.try_clone()?, tls.clone());
    thread::Builder::new().name("tls in".into()).spawn(move || {
        // Success or failure, the caller sees a closed connection.
        let _ = copy_from_server(&mut reader, &mut writer, &incoming);
        let _ = writer.shutdown(Shutdown::Both);
    })?;
    thread::Builder::new().name("tls out".into()).spawn(move || {
        let _ = copy_to_server(far, &mut stream, &tls);
        let _ = stream.shutdown(Shutdown::Both);
    })?;
    Ok(near)
}

/// Returns both ends of a loopback connection. Connections from other processes to the temporary port are dropped.
fn pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    loop {
        let (far, from) = listener.accept()?;
        if from == near.local_addr()? {
            far.set_nodelay(true)?;
            return Ok((near, far));
        }
    }
}

fn copy_from_server(network: &mut TcpStream, near: &mut TcpStream, tls: &Mutex<ClientConnection>) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    // Start with any plaintext that arrived with the end of the handshake.
    let mut bytes: &[u8] = &[];
    loop {
        let mut text = Vec::new();
        {
            let mut tls = tls.lock().expect("lock is not poisoned");
            if !bytes.is_empty() {
                tls.read_tls(&mut bytes)?;
            }
            let state = tls.process_new_packets().inspect_err(|error| tell_line!("{}", meaning(error)));
            text.resize(state.map_err(io::Error::other)?.plaintext_bytes_to_read(), 0);
            tls.reader().read_exact(&mut text)?;
        }
        near.write_all(&text)?;
        if bytes.is_empty() {
            let count = network.read(&mut buffer)?;
            if count == 0 {
                return Ok(());
            }
            bytes = &buffer[..count];
        }
    }
}

fn copy_to_server(mut near: TcpStream, network: &mut TcpStream, tls: &Mutex<ClientConnection>) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = near.read(&mut buffer)?;
        let mut records = Vec::new();
        {
            let mut tls = tls.lock().expect("lock is not poisoned");
            match count {
                0 => tls.send_close_notify(),
                _ => tls.writer().write_all(&buffer[..count])?,
            }
            while tls.wants_write() {
                tls.write_tls(&mut records)?;
            }
        }
        // Write without the lock: the server may not read more until its own output has been read.
        network.write_all(&records)?;
        if count == 0 {
            return Ok(());
        }
    }
}

fn explained(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::UnexpectedEof {
        return io::Error::new(error.kind(), "closed the connection during the TLS handshake");
    }
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()).map(meaning) {
        Some(meaning) => io::Error::new(error.kind(), meaning),
        None => error,
    }
}
