//! Names the ensemble that a command is about to change.

use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::output::{CommandOutput, counted};
use falconer_admin::membership;
use falconer_admin::status::ServerStatus;
use falconer_runtime::logging::stderr_line;
use falconer_runtime::survey::{self, SurveyOptions};
use std::io::IsTerminal;
use std::time::Duration;

/// A prompt without the status names only the address.
const STATUS_TIMEOUT: Duration = Duration::from_millis(450);

/// Names an ensemble, its address and its current content, for a prompt.
pub(crate) fn describe_ensemble(address: &str, status: &ServerStatus) -> String {
    let members: Vec<String> = membership::servers(&status.membership)
        .into_iter()
        .map(|server| server.peer_address)
        .collect();
    let kind = if members.is_empty() && status.mode == "standalone" {
        "standalone server"
    } else {
        "ensemble"
    };
    let id = status.cluster_id.as_ref().map_or(String::new(), |id| {
        format!(" {}", id.get(..8).unwrap_or(id))
    });
    let members = if members.is_empty() {
        String::new()
    } else {
        format!(" with the members {}", members.join(", "))
    };
    format!(
        "{kind}{id} at {address}{members}, which holds {} at zxid {}",
        counted(status.nodes, "node"),
        status.zxid
    )
}

/// Asks the user to confirm `change`. On a terminal, the prompt names the ensemble that
/// `connection` is connected to.
pub(crate) fn confirm_on(
    connection: &ClientConnection,
    change: &str,
    out: &mut CommandOutput,
) -> Result<(), CliError> {
    if std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
        let address = &connection.access().server;
        let survey_options = SurveyOptions {
            patience: STATUS_TIMEOUT,
            tls: connection.access().tls_config()?,
        };
        let mut named = address.split('/').next().unwrap_or_default().split(',');
        let status = named.find_map(|server| {
            survey::status(server.trim(), &survey_options)
                .ok()
                .filter(|status| status.serving)
        });
        stderr_line!(
            "target: {}",
            status.map_or_else(
                || address.clone(),
                |status| describe_ensemble(address, &status)
            )
        );
    }
    out.confirm(change)
}
