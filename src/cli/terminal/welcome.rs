//! The lines that end a start on a terminal: where to connect, how to sign in, and what to try.

use falconer_config::{LogFormat, Settings};
use falconer_runtime::logging::stderr_line;
use falconer_wire::shell;
use std::io::{self, IsTerminal};
use std::net::{Ipv4Addr, SocketAddr};

/// Whether a person reads the output of a server with `config`.
pub(crate) fn is_wanted(config: &Settings) -> bool {
    io::stderr().is_terminal() && config.log.format == LogFormat::Text
}

/// Prints the lines for servers at `addresses`. `config` and `console_url` are those of the first.
pub(crate) fn print(config: &Settings, addresses: &[SocketAddr], console_url: Option<&str>) {
    let program = std::env::args_os().next().unwrap_or("falconer".into());
    let text = text(&program.to_string_lossy(), config, addresses, console_url);
    stderr_line!("{text}");
}

fn text(
    program: &str,
    config: &Settings,
    addresses: &[SocketAddr],
    console_url: Option<&str>,
) -> String {
    let clients: Vec<String> = addresses.iter().map(|one| reachable(*one)).collect();
    let clients = clients.join(",");
    let mut lines = vec![
        "ready; press Ctrl-C to stop".into(),
        format!("Clients   {clients}"),
    ];
    match console_url {
        Some(url) => {
            let token = shell::quote(config.data.dir.join("token").display());
            lines.push(format!("Console   {url}"));
            lines.push(format!(
                "Sign in   with no user, and the token from: cat {token}"
            ));
        }
        None if config.admin.enabled => lines.push(format!(
            "Console   none: cannot listen on port {}; choose another with --admin-port",
            config.admin.port
        )),
        None => {}
    }
    lines.push(format!(
        "Try       {} ls / --server {}{}",
        shell::quote(program),
        shell::quote(clients),
        credential_options(config)
    ));
    lines.join("\n")
}

/// A wildcard address is one to listen on, not one to connect to.
fn reachable(mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    address.to_string()
}

/// Returns the options without which the server rejects a command, with placeholders for the user's
/// own files and passwords.
fn credential_options(config: &Settings) -> String {
    let mut options = String::new();
    let requires = |scheme: &str| config.auth.required.iter().any(|name| name == scheme);
    if !config.client.plaintext || requires("x509") {
        options += " --tls-ca CA_FILE --tls-cert CLIENT_CERTIFICATE";
    }
    if requires("digest") {
        options += " --auth digest:USER:PASSWORD";
    } else if requires("sasl") {
        options += " --sasl USER:PASSWORD";
    }
    options
}
