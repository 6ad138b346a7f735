//! Handlers of the routes that concern only this server: probes, metrics, the console's files,
//! AdminServer commands and the log filter.

use super::guard::Call;
use super::{Outcome, unblock};
use crate::control::CoreMessage;
use crate::logging;
use falconer_admin::web::{HttpResponse, Page};
use falconer_admin::{commands, keeper};
use falconer_config::rights::Right;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long `/ready` waits for the admin thread, which it needs only for the details.
const ROLE_WAIT: Duration = Duration::from_millis(300);

/// Collects the stats that `page` needs, hides the names that the caller may not see, and renders
/// it.
pub(super) async fn page(call: Call, page: Page) -> Outcome {
    let state = call.state.clone();
    let Some((word, argument)) = page.question() else {
        return Ok(page.respond(
            &Default::default(),
            state.server.silent_ms(),
            &state.config.command_path,
        ));
    };
    let mut stats = state.stats(word, argument).await;
    if state.enforces_authentication && call.ids.is_empty() {
        stats.hide_namespaces();
    }
    let mask = match page {
        Page::Command { command, .. } if command.right == Right::Paths => {
            Some(call.path_mask().await)
        }
        _ => None,
    };
    unblock(move || {
        let ephemerals = stats
            .lists
            .ephemerals
            .iter_mut()
            .flat_map(|(_, paths)| paths);
        if let Some(mask) = mask {
            for path in ephemerals.chain(stats.lists.watches.iter_mut().map(|(_, path)| path)) {
                mask(path);
            }
        }
        let mut response =
            page.respond(&stats, state.server.silent_ms(), &state.config.command_path);
        if matches!(page, Page::Metrics) && state.server.keeper.enabled {
            response.body += &keeper::prometheus(&stats);
        }
        response
    })
    .await
}

/// A server that is ready responds without the admin thread, which expensive commands may keep
/// busy.
pub(super) async fn ready(call: Call) -> Outcome {
    if call.state.server.is_ready() {
        Ok(HttpResponse::text(200, "ok\n"))
    } else {
        page(call, Page::Ready).await
    }
}

pub(super) async fn keeper_ready(call: Call) -> HttpResponse {
    let stats = tokio::time::timeout(ROLE_WAIT, call.state.stats(*b"srvr", Box::default())).await;
    keeper::readiness(call.state.server.is_ready(), stats.ok().as_ref())
}

pub(super) async fn command(call: Call, name: &str) -> Outcome {
    let command = Page::command(name, call.query());
    page(call, command).await
}

pub(super) async fn unknown_command(call: Call) -> HttpResponse {
    HttpResponse::json(commands::unknown(call.command_name().unwrap_or_default()))
}

/// Closes a percentage of the client connections, so that those clients move to other servers.
pub(super) async fn shed(call: Call) -> Outcome {
    let Some(percentage) = commands::percentage(&call.read_body().await?) else {
        let why = "the body must give the percentage of connections to close, such as {\"percentage\": 25}";
        return Err(HttpResponse {
            status: 400,
            ..HttpResponse::json(commands::failed("shed_connections", why))
        });
    };
    tracing::info!(percentage, address = %call.peer.ip(), "shedding client connections");
    call.audit(
        "shedConnections",
        &[("percentage", &percentage.to_string())],
        true,
    );
    let server = &call.state.server;
    let mut closed = 0;
    for core in &server.cores[..server.shards] {
        let (to, count) = oneshot::channel();
        core.post(CoreMessage::Shed { percentage, to });
        closed += count.await.unwrap_or(0);
    }
    Ok(HttpResponse::json(commands::shed(percentage, closed)))
}

pub(super) async fn log_usage(_: Call) -> HttpResponse {
    HttpResponse::text(
        405,
        "use POST to change the log level, for example POST /log?level=debug,falconer::zab=trace\n",
    )
}

pub(super) async fn set_log_filter(call: Call) -> Outcome {
    let filter = call.parameter("level");
    logging::change(&filter).map_err(|error| HttpResponse::text(400, error + "\n"))?;
    call.audit("setLogFilter", &[("filter", &filter)], true);
    Ok(HttpResponse::text(200, "ok\n"))
}
