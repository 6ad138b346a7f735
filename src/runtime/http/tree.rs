//! Read-only access to the tree for the console. Single nodes are read as a client with the same identities would read them.
//! Requests that traverse the tree run on a blocking thread.

use super::HttpState;
use super::rights::LoginDenied;
use crate::admin::api::{MergedResponse, NodeWatchers, TreeLookup};
use crate::admin::fourletter::{WATCHERS, path_argument};
use crate::admin::web::{HttpResponse, Page};
use crate::control::{CoreHandle, CoreMessage};
use falconer_core::acl::identities::Identities;
use falconer_core::acl::{perm, permits};
use falconer_core::tree::{TreeView, path};
use falconer_wire::record::AuthId;
use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::oneshot;

impl HttpState {
    pub(super) async fn read_tree(&self, page: Page, headers: &HeaderMap, peer: SocketAddr) -> HttpResponse {
        let is_known = self.requires_authentication || headers.contains_key(AUTHORIZATION) || matches!(page, Page::Identity);
        let ids = match if is_known { self.authenticate_operator(headers, peer).await } else { Ok(Vec::new()) } {
            Ok(ids) => ids,
            Err(refusal) => return refusal,
        };
        match page {
            Page::Identity => HttpResponse::json(json!({ "user": user(&ids) }).to_string()),
            _ if !self.server.is_serving() => self.not_serving().await,
            Page::Tree(lookup) => self.read_node(&lookup, ids).await,
            Page::Search { path, text, limit } => self.search(path, text, limit, ids).await,
            Page::Size { path } => self.size(path, ids).await,
            _ => unreachable!("not a tree page"),
        }
    }

    /// Authenticates an operator and returns the operator's identities, or an error response.
    pub(super) async fn authenticate_operator(&self, headers: &HeaderMap, peer: SocketAddr) -> Result<Vec<AuthId>, HttpResponse> {
        let Some(view) = self.view().await else { return Err(self.not_serving().await) };
        let root = view.find(path::ROOT).expect("the root always exists").acl_id();
        self.rights.check(headers, peer.ip(), view.acl(root)).await.map_err(|denied| match denied {
            LoginDenied::Nothing => HttpResponse::refusal(401, "Sign in to do this."),
            LoginDenied::NotEnough => {
                self.audit_refusal(peer);
                tracing::warn!(address = %peer.ip(), "admin login failed");
                HttpResponse::refusal(401, "The credentials are wrong, or the user has no operator rights.")
            }
        })
    }

    /// Records a denied HTTP request in the audit log.
    pub(super) fn audit_refusal(&self, peer: SocketAddr) {
        if let Some(audit) = &self.server.audit {
            let line = format!("session=0x0\tuser=\tip={}\toperation=http\tresult=failure\n", peer.ip().to_canonical());
            audit.write(line, self.server.now().wall_ms);
        }
    }

    /// Returns a 503 response that explains why the tree is unavailable.
    async fn not_serving(&self) -> HttpResponse {
        let stats = self.request_stats(*b"srvr", Box::default()).await;
        let why = stats.why_not_ready().unwrap_or_else(|| "it has just started; try again".into());
        HttpResponse::refusal(503, &format!("This server is not serving clients: {why}."))
    }

    /// Returns the last shard's core, which runs the pipeline only if there is no other shard.
    fn core(&self) -> &CoreHandle {
        &self.server.cores[self.server.shards - 1]
    }

    /// Returns the current tree, or `None` during startup and without a leader, when the shard might not respond.
    async fn view(&self) -> Option<Arc<TreeView>> {
        if !self.server.is_serving() {
            return None;
        }
        let (to, view) = oneshot::channel();
        self.core().post(CoreMessage::View(to));
        view.await.ok()
    }

    async fn read_node(&self, lookup: &TreeLookup, ids: Vec<AuthId>) -> HttpResponse {
        let mut replies = Vec::new();
        for frame in lookup.frames() {
            let (to, reply) = oneshot::channel();
            self.core().post(CoreMessage::Look { frame, ids: ids.clone(), to });
            replies.push(reply.await.unwrap_or_default());
        }
        let watchers =
            if matches!(lookup, TreeLookup::Node { .. }) { self.watchers(lookup.path()).await } else { MergedResponse::default() };
        lookup.answer(&replies, &watchers)
    }

    /// Collects the watchers of `path` from all servers.
    async fn watchers(&self, path: &str) -> MergedResponse<NodeWatchers> {
        let argument = path_argument(path);
        let question = [&WATCHERS[..], &argument].concat();
        let stats = self.request_stats(WATCHERS, argument).await;
        MergedResponse::of(self.query_all_servers(&stats, &question, stats.watchers.clone()).await, NodeWatchers::merge)
    }

    async fn search(&self, path: String, text: String, limit: usize, ids: Vec<AuthId>) -> HttpResponse {
        if text.is_empty() {
            return HttpResponse::refusal(400, "The parameter text is required: the part of a node name to search for.");
        }
        let (auth, ids) = (self.rights.auth().clone(), Identities::new(ids));
        let found = self.walk(move |view| {
            let found = view.search(if path.is_empty() { path::ROOT } else { &path }, &text, limit, |parent| {
                permits(&auth, view.acl(parent.acl_id()), perm::READ, &ids)
            });
            HttpResponse::json(json!({ "paths": found.paths, "total": found.total }).to_string())
        });
        found.await
    }

    async fn size(&self, path: String, ids: Vec<AuthId>) -> HttpResponse {
        let (auth, ids) = (self.rights.auth().clone(), Identities::new(ids));
        let size = self.walk(move |view| match view.find(&path) {
            Some(node) if permits(&auth, view.acl(node.acl_id()), perm::READ, &ids) => {
                HttpResponse::json(json!({ "nodes_below": node.descendants(), "bytes_below": node.bytes_below() }).to_string())
            }
            Some(_) => HttpResponse::refusal(403, &format!("The ACL of {path} does not allow you to read it.")),
            None => HttpResponse::refusal(404, &format!("Node {path} does not exist.")),
        });
        size.await
    }

    /// Runs `walk` on the current tree on a blocking thread, one traversal at a time.
    async fn walk(&self, walk: impl FnOnce(&TreeView) -> HttpResponse + Send + 'static) -> HttpResponse {
        let _permit = self.walks.acquire().await.expect("the semaphore is never closed");
        let Some(view) = self.view().await else { return self.not_serving().await };
        let answer = tokio::task::spawn_blocking(move || walk(&view)).await;
        answer.unwrap_or_else(|error| HttpResponse::refusal(500, &error.to_string()))
    }
}

/// Returns the user name, as in the audit log.
pub fn user(ids: &[AuthId]) -> String {
    let name = |id: &AuthId| id.id.split(':').next().unwrap_or_default().to_owned();
    ids.iter().map(name).find(|name| !name.is_empty()).unwrap_or_else(|| "somebody".into())
}
