//! `log-level`: changes the log filter of running servers, through their admin ports.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::access::ClientSettings;
use crate::backup::AdminPort;
use crate::error::CliError;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use falconer_runtime::logging::stderr_line;
use serde_json::json;
use std::time::Duration;

/// Change the log level of the listed servers until they exit.
#[derive(Args, Debug)]
pub struct LogLevel {
    /// A level, optionally with levels for modules, such as info,falconer::zab=debug.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    filter: String,
    #[command(flatten)]
    port: AdminPort,
}

impl LogLevel {
    /// Needs no session, so it works without a leader. `server` is the value of `--server`.
    pub(crate) fn change(
        &self,
        server: Option<&str>,
        access: &ClientSettings,
        timeout: Duration,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let filter = &self.filter;
        let encoded: String = filter.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let http = self.port.open(server, access, timeout)?;

        // A server that is down must not keep the others from being changed.
        let mut failure = None;
        out.ignore_closed_pipe();
        for outcome in http.post_to_each(&format!("/log?level={encoded}")) {
            match outcome {
                Ok(url) => out.result(
                    &json!({ "url": url, "filter": filter }),
                    format_args!("{url}: the log level is {filter}"),
                )?,
                Err(error) => {
                    if let Some(earlier) = failure.replace(error) {
                        stderr_line!("{earlier}");
                    }
                }
            }
        }
        failure.map_or(Ok(()), Err)
    }
}

impl RunCommand for LogLevel {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let access = connection.access();
        self.change(
            Some(&access.server),
            access,
            connection.request_timeout(),
            out,
        )
    }
}
