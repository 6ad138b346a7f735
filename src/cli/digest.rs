//! `falconer digest`: prints the configuration line that defines the super user.
//!
//! The password is never an argument, because arguments are visible in the process list and the
//! shell history.

use crate::Exit;
use crate::error::CliError;
use crate::output::print;
use clap::Args;
use falconer_auth::digest::{self, DigestAlgorithm};
use falconer_client::config::text_file;
use falconer_config::{ConfigError, ConfigSources};
use falconer_core::acl::digest_id;
use falconer_runtime::logging::stderr_line;
use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;

/// Longer input is assumed to be the wrong file.
const PASSWORD_BYTES_MAX: usize = 4096;

/// Print the configuration line for the super user.
///
/// Prompts for the password, or reads it from standard input if that is not a terminal. Add the
/// line to the configuration of every server and restart them. Clients then authenticate with
/// `--auth digest:USER:PASSWORD`.
#[derive(Args, Debug)]
pub struct Digest {
    /// Name of the super user.
    user: String,
    /// Server configuration file that determines the digest algorithm and the output format.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Digest algorithm of the servers, such as SHA-256 [default: SHA1].
    #[arg(long, value_name = "NAME", value_parser = algorithm, conflicts_with = "config")]
    algorithm: Option<DigestAlgorithm>,
    /// Print a line for the `digest_auth` section of a TOML file instead of a zoo.cfg line.
    #[arg(long, conflicts_with = "config")]
    toml: bool,
}

fn algorithm(name: &str) -> Result<DigestAlgorithm, &'static str> {
    DigestAlgorithm::named(name)
        .ok_or("expected SHA1, MD5, or a SHA-2 or SHA-3 algorithm such as SHA-256 or SHA3-256")
}

/// Runs `falconer digest`.
pub(crate) fn run(arguments: &Digest) -> Exit {
    match arguments.line() {
        Ok(line) => print(line, Exit::Clean),
        Err(error) => {
            stderr_line!("{error}");
            error.exit()
        }
    }
}

impl Digest {
    fn line(&self) -> Result<String, CliError> {
        // The message omits the name, which may be USER:PASSWORD.
        if self.user.is_empty()
            || self
                .user
                .contains(|c: char| c == ':' || c == '\\' || c.is_whitespace() || c.is_control())
        {
            let why = "USER must be a name without colons, backslashes or spaces; the password is \
                       read from a prompt or standard input";
            return Err(CliError::Usage(why.into()));
        }
        let (algorithm, is_toml) = self
            .algorithm_and_format()
            .map_err(|error| CliError::Usage(error.to_string()))?;
        let password = if io::stdin().is_terminal() {
            prompt_password()?
        } else {
            read_password()?
        };
        if password.is_empty() {
            return Err(CliError::Usage("the password is empty".into()));
        }
        let id = digest_id(algorithm, &[self.user.as_bytes(), b":", &password].concat());
        Ok(if is_toml {
            format!("super_digest = {}\n", toml::Value::String(id))
        } else {
            format!("DigestAuthenticationProvider.superDigest={id}\n")
        })
    }

    /// Returns the digest algorithm, and whether the output is TOML.
    fn algorithm_and_format(&self) -> Result<(DigestAlgorithm, bool), ConfigError> {
        let Some(file) = &self.config else {
            return Ok((self.algorithm.unwrap_or(digest::DEFAULT), self.toml));
        };
        let loaded = falconer_config::load(&ConfigSources {
            file: Some(file.clone()),
            ..ConfigSources::default()
        })?;
        Ok((
            loaded.config.digest_auth.algorithm,
            text_file::is_toml(file, &text_file::read(file)?),
        ))
    }
}

fn prompt_password() -> Result<Vec<u8>, CliError> {
    let prompt = |text| {
        rpassword::prompt_password(text)
            .map_err(|error| CliError::Failed(format!("cannot read the password: {error}")))
    };
    let password = prompt("Password: ")?;
    if prompt("Repeat password: ")? != password {
        return Err(CliError::Usage("the passwords do not match".into()));
    }
    Ok(password.into_bytes())
}

/// Reads one line from standard input. The line ending is optional and not part of the password.
fn read_password() -> Result<Vec<u8>, CliError> {
    let mut input = Vec::new();
    io::stdin()
        .lock()
        .take(PASSWORD_BYTES_MAX as u64 + 1)
        .read_to_end(&mut input)?;
    let password = input
        .strip_suffix(b"\r\n")
        .or_else(|| input.strip_suffix(b"\n"))
        .unwrap_or(&input);
    if input.len() > PASSWORD_BYTES_MAX || password.contains(&b'\n') {
        return Err(CliError::Usage(format!(
            "standard input must contain only the password: one line of at most \
             {PASSWORD_BYTES_MAX} bytes"
        )));
    }
    Ok(password.to_vec())
}
