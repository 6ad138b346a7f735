//! Lists the sessions of the ensemble, and ends one on an operator's request.

use super::edits::with_write_timeout;
use super::guard::Call;
use super::link::InternalClient;
use super::{Outcome, unblock};
use falconer_admin::api::MergedResponse;
use falconer_admin::fourletter::SESSIONS;
use falconer_admin::session_scope::SessionScope;
use falconer_admin::sessions::{EnsembleSessions, MemberSessions};
use falconer_admin::web::HttpResponse;
use falconer_client::SessionTicket;
use falconer_tree::path;
use falconer_wire::request::Request;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

/// Timeout of the session that is opened for a sync.
const SYNC_SESSION_MS: u32 = 10_000;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(super) async fn list(call: Call) -> Outcome {
    let scope = if call.parameter("all") == "true" {
        SessionScope::All
    } else {
        SessionScope::Busiest
    };
    let before = call.state.view().await.ok();
    let responses = call
        .state
        .query_members(SESSIONS, scope.argument().into(), |stats| {
            MemberSessions::of(&stats)
        })
        .await?;
    let views = before.zip(call.state.view().await.ok());
    let mask = call.path_mask().await;
    let has_learners = call.state.server.expects_learners;
    let wanted = call.parameter("ephemeral");
    unblock(move || {
        let merged = MergedResponse::of(responses, MemberSessions::merge);
        let mut sessions = EnsembleSessions::of(
            merged,
            views.as_ref().map(|(before, after)| (&**before, &**after)),
            has_learners,
            scope,
        );
        if let Some((_, view)) = views.filter(|_| !wanted.is_empty()) {
            // A match among the hidden paths would reveal their names, one letter at a time.
            let is_visible = |path: &str| {
                let mut shown = path.to_owned();
                mask(&mut shown);
                shown == path
            };
            sessions.list_matching_paths(&view, &wanted, is_visible);
        }
        for path in sessions.paths_mut() {
            mask(path);
        }
        HttpResponse::json(json!(sessions).to_string())
    })
    .await
}

pub(super) async fn end(call: Call) -> Outcome {
    let parsed = call
        .parameter("id")
        .strip_prefix("0x")
        .and_then(|hex| u64::from_str_radix(hex, 16).ok());
    let session = parsed.ok_or_else(|| {
        HttpResponse::refusal(
            400,
            "The parameter id must be a session id in hex, such as id=0x1f.",
        )
    })?;
    let id = format!("0x{session:x}");
    tracing::info!(
        user = %call.user(),
        address = %call.peer.ip(),
        session = %id,
        "end of a session requested over HTTP"
    );
    // A separate task, so that the outcome is audited even if the caller disconnects.
    let task = tokio::spawn(async move {
        let outcome = with_write_timeout(close(&call, session as i64)).await;
        call.audit("closeSession", &[("closed_session", &id)], outcome.is_ok());
        outcome.map(|()| HttpResponse::json(json!({ "id": id }).to_string()))
    });
    task.await
        .map_err(|error| HttpResponse::refusal(500, &error.to_string()))?
}

/// Resumes the session on an internal connection and closes it there. This is an ordinary
/// replicated close, whichever server the client is connected to.
async fn close(call: &Call, session: i64) -> Outcome<()> {
    if call.state.view().await?.session(session).is_none() {
        // Another server may have created the session a moment ago.
        InternalClient::execute(
            call,
            SessionTicket::default(),
            SYNC_SESSION_MS,
            &Request::Sync {
                path: path::ROOT.into(),
            },
        )
        .await?;
    }
    let mut record = call.state.view().await?.session(session);
    // The second byte marks the id of a local session.
    if record.is_none() && session.to_be_bytes()[1] == 0xff {
        let (to, ended) = tokio::sync::oneshot::channel();
        call.state
            .server
            .post_pipeline(crate::control::PipelineMessage::EndLocalSession(
                session, to,
            ));
        let elsewhere = "This server has no such local session. Only the server that its client \
                         is connected to can end it.";
        return if ended.await == Ok(true) {
            Ok(())
        } else {
            Err(HttpResponse::refusal(409, elsewhere))
        };
    }
    if record.is_none() {
        return Err(HttpResponse::refusal(
            404,
            &format!("Session 0x{session:x} does not exist."),
        ));
    }
    while let Some(found) = record {
        let ticket = SessionTicket {
            session,
            password: found.password,
            last_zxid: 0,
        };
        let response = InternalClient::execute(
            call,
            ticket,
            found.timeout_ms as u32,
            &Request::CloseSession,
        )
        .await;
        if response.is_ok_and(|response| response.record.is_ok()) {
            break;
        }
        // The client has reconnected in between, or the session has just ended.
        sleep(RETRY_PAUSE).await;
        record = call.state.view().await?.session(session);
    }
    Ok(())
}
