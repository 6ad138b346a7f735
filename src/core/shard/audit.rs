//! Audit log lines in ZooKeeper's format: which client changed which node from which address, and which requests were denied. A request's
//! details are kept until its transaction returns, even if its connection closes. Fields are separated by tabs.
//!
//! ```text
//! session=0x1  user=CN=alice,127.0.0.1  ip=127.0.0.1  operation=create  znode=/a  znode_type=persistent  result=success
//! ```
//! Lines never contain node data, passwords, password hashes, or control characters that could forge a line.

use super::conn::ClientConn;
use crate::acl::identities::Identities;
use crate::conn_id::ConnId;
use crate::handoff::message::SubmitRequest;
use crate::id_map::IdMap;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::jute::JuteReader;
use falconer_wire::operation::Operation;
use falconer_wire::record::AuthId;
use falconer_wire::request::{AclList, MultiOps, Request};
use falconer_wire::txn::{ArchivedChange, ArchivedOp};
use std::fmt::Write;

/// A request without a response after this long is assumed to be lost with its leader.
const REQUEST_LOST_MS: u64 = 60_000;
/// Interval between scans for lost requests.
const SCAN_INTERVAL_MS: u64 = 10_000;

/// One change within a request.
struct AuditedChange {
    operation: &'static str,
    path: String,
    /// The `znode_type` or `acl` field, with a leading tab.
    extra_fields: String,
}

struct AuditedRequest {
    at_ms: u64,
    client_fields: String,
    parts: Vec<AuditedChange>,
    is_multi: bool,
}

/// Produces the audit log lines of one shard.
pub struct ShardAuditLog {
    /// Requests in flight, by connection and sequence number.
    in_flight: IdMap<(ConnId, u32), AuditedRequest>,
    next_scan_ms: u64,
    lines: String,
    /// The user that the server runs as.
    server_user: String,
}

impl ShardAuditLog {
    pub fn new(server_user: String) -> ShardAuditLog {
        ShardAuditLog { in_flight: IdMap::default(), next_scan_ms: 0, lines: String::new(), server_user }
    }

    /// Takes the newline-terminated lines produced since the last call.
    pub fn take_lines(&mut self) -> String {
        std::mem::take(&mut self.lines)
    }

    /// Records a request that is submitted to the pipeline.
    pub fn asks(&mut self, conn: &ClientConn, submit: &SubmitRequest<'_>, now_ms: u64) {
        if now_ms >= self.next_scan_ms {
            self.next_scan_ms = now_ms + SCAN_INTERVAL_MS;
            let given_up: Vec<AuditedRequest> =
                self.in_flight.extract_if(|_, asked| asked.at_ms + REQUEST_LOST_MS < now_ms).map(|(_, asked)| asked).collect();
            given_up.iter().for_each(|asked| self.report(asked, None, "invoked"));
        }
        let Ok(request) = Request::decode(submit.opcode, submit.body) else { return };
        let (parts, is_multi) = match &request {
            Request::Multi(ops) => (parts_of(ops), true),
            other => (part(other).into_iter().collect(), false),
        };
        if !parts.is_empty() {
            self.in_flight.insert(
                (submit.conn, submit.sequence),
                AuditedRequest { at_ms: now_ms, client_fields: client_fields(conn), parts, is_multi },
            );
        }
    }

    /// Logs the outcome of a request whose transaction has been applied.
    pub fn settled(&mut self, conn: ConnId, sequence: u32, op: &ArchivedOp<'_>) {
        let Some(asked) = self.in_flight.remove(&(conn, sequence)) else { return };
        match op {
            ArchivedOp::Change(change) => self.report(&asked, Some(std::slice::from_ref(change)), "success"),
            ArchivedOp::Multi(changes) => self.report(&asked, Some(changes), "success"),
            ArchivedOp::MembersSettled | ArchivedOp::Replace => self.report(&asked, None, "success"),
            _ => self.report(&asked, None, "failure"),
        }
    }

    /// Logs a request that was rejected without a transaction.
    pub fn refused(&mut self, conn: ConnId, sequence: u32) {
        if let Some(asked) = self.in_flight.remove(&(conn, sequence)) {
            self.report(&asked, None, "failure");
        }
    }

    fn report(&mut self, asked: &AuditedRequest, changes: Option<&[ArchivedChange<'_>]>, result: &str) {
        if asked.is_multi && changes.is_none() {
            return self.line(&format!("{}\toperation=multiOperation", asked.client_fields), None, "", result);
        }
        for (index, AuditedChange { operation, path, extra_fields: more }) in asked.parts.iter().enumerate() {
            // Log a sequential node under its generated name.
            let path = match changes.and_then(|changes| changes.get(index)) {
                Some(ArchivedChange::Create { path, .. }) => path,
                Some(ArchivedChange::Check | ArchivedChange::CreateSkipped { .. } | ArchivedChange::DeleteSkipped) => continue,
                _ => path.as_str(),
            };
            self.line(&format!("{}\toperation={operation}", asked.client_fields), Some(path), more, result);
        }
    }

    /// Logs a denied operation that is not a write.
    pub fn refuses(&mut self, conn: &ClientConn, operation: &str, path: Option<&str>) {
        self.line(&format!("{}\toperation={operation}", client_fields(conn)), path, "", "failure");
    }

    /// Logs a denied read.
    pub fn refuses_read(&mut self, conn: &ClientConn, op: i32, body: &[u8]) {
        let operation = match Operation::of(op) {
            Operation::GetData => "getData",
            Operation::GetAcl => "getAcl",
            Operation::GetChildren => "getChildren",
            Operation::Exists => "exists",
            _ => "read",
        };
        self.refuses(conn, operation, JuteReader::new(body).string().ok().flatten().as_deref());
    }

    /// Logs the deletion of an ephemeral node whose session has ended.
    pub fn ends_with(&mut self, session: i64, path: &str) {
        let who = format!("session=0x{session:x}\tuser={}", clean(&self.server_user));
        self.line(&format!("{who}\toperation=ephemeralZNodeDeletionOnSessionCloseOrExpire"), Some(path), "", "success");
    }

    fn line(&mut self, start: &str, path: Option<&str>, more: &str, result: &str) {
        let znode = path.map(|path| format!("\tznode={}", clean(path))).unwrap_or_default();
        writeln!(self.lines, "{start}{znode}{more}\tresult={result}").expect("writing to a String cannot fail");
    }
}

fn client_fields(conn: &ClientConn) -> String {
    format!("session=0x{:x}\tuser={}\tip={}", conn.session, users(&conn.ids), conn.peer.ip().to_canonical())
}

/// Lists all identities. A `digest` identity is reduced to its user name.
fn users(ids: &Identities) -> String {
    let names = ids.list().iter().map(|AuthId { scheme, id }| if scheme == "digest" { id.split(':').next().unwrap_or("") } else { id });
    clean(&names.filter(|name| !name.is_empty()).collect::<Vec<_>>().join(","))
}

/// Removes control characters, which include the field and line separators.
fn clean(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).collect()
}

/// Returns one entry per operation, so that indexes match the changes of the transaction.
fn parts_of(ops: &MultiOps<'_>) -> Vec<AuditedChange> {
    ops.iter()
        .map(|op| part(&op).unwrap_or(AuditedChange { operation: "check", path: String::new(), extra_fields: String::new() }))
        .collect()
}

fn part(request: &Request<'_>) -> Option<AuditedChange> {
    let (operation, path, more) = match request {
        Request::Create(create) | Request::Create2(create) | Request::CreateContainer(create) | Request::CreateTtl(create, _) => {
            ("create", &*create.path, format!("\tznode_type={}", kind(create.mode)))
        }
        Request::Extension(ExtensionRequest::CreateIfNotExists(create)) => {
            ("create", &*create.path, format!("\tznode_type={}", kind(create.mode)))
        }
        Request::Delete { path, .. }
        | Request::Extension(ExtensionRequest::RemoveRecursive { path, .. } | ExtensionRequest::TryRemove { path, .. }) => {
            ("delete", &**path, String::new())
        }
        Request::SetData { path, .. } => ("setData", &**path, String::new()),
        Request::SetAcl { path, acl, .. } => ("setAcl", &**path, format!("\tacl={}", list(acl))),
        Request::Reconfig(_) => ("reconfig", "", String::new()),
        Request::Extension(ExtensionRequest::Replace) => ("restore", "", String::new()),
        _ => return None,
    };
    Some(AuditedChange { operation, path: path.to_owned(), extra_fields: more })
}

/// Returns ZooKeeper's name for the create mode.
fn kind(mode: CreateMode) -> &'static str {
    match mode {
        CreateMode::Persistent => "persistent",
        CreateMode::Ephemeral => "ephemeral",
        CreateMode::PersistentSequential => "persistent_sequential",
        CreateMode::EphemeralSequential => "ephemeral_sequential",
        CreateMode::Container => "container",
        CreateMode::Ttl => "persistent_with_ttl",
        CreateMode::TtlSequential => "persistent_sequential_with_ttl",
        CreateMode::Unknown(_) => "unknown",
    }
}

/// Formats an ACL as ZooKeeper does, without separators between entries. A `digest` identity is reduced to its user name.
fn list(acl: &AclList<'_>) -> String {
    let mut text = String::new();
    for entry in acl.iter() {
        let id = if entry.scheme == "digest" { entry.id.split(':').next().unwrap_or("") } else { entry.id };
        write!(text, "{}:{}:", entry.scheme, id).expect("writing to a String cannot fail");
        text.extend([(4, 'c'), (8, 'd'), (1, 'r'), (2, 'w'), (16, 'a')].iter().filter(|(bit, _)| entry.perms & bit != 0).map(|(_, c)| c));
    }
    clean(&text)
}
