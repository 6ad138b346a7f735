//! Read-only access to the tree for the console. Single nodes are read as a client with the same
//! identities would read them. Requests that traverse the tree run on a blocking thread. Reads that
//! an ACL denies are audited.

use super::guard::Call;
use super::{Outcome, unblock};
use crate::control::CoreMessage;
use falconer_admin::api::{self, MergedResponse, NodeWatchers, TreeLookup};
use falconer_admin::changes::SubtreeState;
use falconer_admin::fourletter::{WATCHERS, path_argument};
use falconer_admin::web::{self, HttpResponse};
use falconer_core::acl::identities::Identities;
use falconer_core::acl::{perm, permits};
use falconer_tree::{NodeRef, TreeView, path};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::oneshot;

pub(super) async fn identity(call: Call) -> HttpResponse {
    HttpResponse::json(json!({ "user": call.user() }).to_string())
}

pub(super) async fn node(call: Call) -> Outcome {
    let path = call.parameter("path");
    let mut node = look_up(&call, "getData", &TreeLookup::Node { path: path.clone() }).await?;
    // The client protocol does not tell containers and TTL nodes from persistent ones.
    let owner = call
        .state
        .view()
        .await?
        .find(&path)
        .map_or(0, |node| node.owner());
    (node["kind"], node["ttl_ms"]) = api::kind(owner);
    let watchers = call
        .state
        .query_members(WATCHERS, path_argument(&path), |stats| stats.watchers)
        .await?;
    node["watchers"] = json!(MergedResponse::of(watchers, NodeWatchers::merge));
    Ok(HttpResponse::json(node.to_string()))
}

pub(super) async fn children(call: Call) -> Outcome {
    Ok(HttpResponse::json(
        look_up(&call, "getChildren", &web::children_lookup(call.query()))
            .await?
            .to_string(),
    ))
}

async fn look_up(call: &Call, operation: &str, lookup: &TreeLookup) -> Outcome<Value> {
    call.state.view().await?;
    let mut replies = Vec::new();
    for frame in lookup.frames() {
        let (to, reply) = oneshot::channel();
        call.state.core().post(CoreMessage::Look {
            frame,
            ids: call.ids.clone(),
            to,
        });
        replies.push(reply.await.unwrap_or_default());
    }
    audit_denial(call, operation, lookup.to_json(&replies))
}

fn audit_denial<T>(call: &Call, operation: &str, outcome: Outcome<T>) -> Outcome<T> {
    if outcome.as_ref().is_err_and(|refusal| refusal.status == 403) {
        tracing::debug!(
            operation,
            path = call.parameter("path"),
            address = %call.peer.ip(),
            "read over HTTP denied by an ACL"
        );
        call.audit(operation, &[], false);
    }
    outcome
}

pub(super) async fn search(call: Call) -> Outcome {
    let path = call.parameter("path");
    let text = call.parameter("text");
    let limit = web::search_limit(call.query());
    if text.is_empty() {
        return Err(HttpResponse::refusal(
            400,
            "The parameter text is required: the part of a node name to search for.",
        ));
    }
    traverse(&call, move |view, may_read| {
        let found = view.search(
            if path.is_empty() { path::ROOT } else { &path },
            &text,
            limit,
            may_read,
        );
        Ok(json!({ "paths": found.paths, "total": found.total }))
    })
    .await
}

pub(super) async fn size(call: Call) -> Outcome {
    let path = call.parameter("path");
    // Unlike the rest, this fingerprint has to visit every node.
    let wants_contents = call.parameter("contents") == "true";
    let size = traverse(&call, move |view, may_read| match view.find(&path) {
        Some(node) if may_read(node) => {
            let mut size = json!({
                "nodes_below": node.descendants(),
                "bytes_below": node.bytes_below(),
                "fingerprint": SubtreeState::Nodes.fingerprint(node),
            });
            if wants_contents {
                size["content_fingerprint"] = SubtreeState::Contents.fingerprint(node).into();
            }
            Ok(size)
        }
        Some(_) => Err(HttpResponse::refusal(
            403,
            &format!("The ACL of {path} does not allow you to read it."),
        )),
        None => Err(HttpResponse::refusal(
            404,
            &format!("Node {path} does not exist."),
        )),
    });
    audit_denial(&call, "read", size.await)
}

/// Runs `traversal` on the current tree, one at a time. Its second argument tells whether the
/// caller may read a node.
async fn traverse(
    call: &Call,
    traversal: impl FnOnce(&TreeView, &dyn Fn(NodeRef<'_>) -> bool) -> Outcome<Value> + Send + 'static,
) -> Outcome {
    let permit = call
        .state
        .traversals
        .clone()
        .acquire_owned()
        .await
        .expect("the semaphore is never closed");
    let view = call.state.view().await?;
    let may_read = read_permission(call, view.clone());
    let found = unblock(move || {
        // The thread owns the permit, because it continues if the caller disconnects.
        let _permit = permit;
        traversal(&view, &may_read)
    });
    Ok(HttpResponse::json(found.await??.to_string()))
}

/// Returns a function that tells whether the caller may read a node of `view`.
pub(super) fn read_permission(
    call: &Call,
    view: Arc<TreeView>,
) -> impl Fn(NodeRef<'_>) -> bool + Send + use<> {
    let state = call.state.clone();
    let ids = Identities::new(call.ids.clone());
    move |node| {
        let acl = view.acl(node.acl_id());
        permits(state.operators.auth(), acl, perm::READ, &ids)
    }
}
