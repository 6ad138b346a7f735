//! Audit log lines in ZooKeeper's format: which client changed which node from which address, and
//! which requests were denied. A request's details are kept until its transaction returns, even if
//! its connection closes. Fields are separated by tabs.
//!
//! ```text
//! session=0x1  user=CN=alice,127.0.0.1  ip=127.0.0.1  operation=create  znode=/a  znode_type=persistent  result=success
//! ```
//! Lines never contain node data, passwords, password hashes, or control characters that could
//! forge a line. Their size is proportional to the request: long identities are logged once per
//! connection, and truncated on the lines that would repeat them.

use super::audit_lines::AuditLines;
use crate::acl::identities::Identities;
use crate::conn_id::ConnId;
use crate::handoff::message::SequencerResponse;
use crate::shard::connection::conn::{ClientConn, ConnPhase};
use falconer_auth::digest_user::shown_user;
use falconer_tree::OpResult;
use falconer_tree::id_map::IdMap;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::operation::Operation;
use falconer_wire::record::AuthId;
use falconer_wire::request::{AclList, MultiOps, Request};
use falconer_wire::txn::{ArchivedChange, ArchivedOp, Origin};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::fmt::Write;
use std::rc::{Rc, Weak};

/// A request without a response after this long is assumed to be lost with its leader.
const REQUEST_LOST_MS: u64 = 60_000;
/// Interval between scans for lost requests.
const SCAN_INTERVAL_MS: u64 = 10_000;

/// Length at which the `user` field is truncated.
const USERS_BYTES_MAX: usize = 1024;
/// The same for a multi of at least [`BULK_CHANGES_MIN`] operations, each of which has a line.
const BULK_USERS_BYTES_MAX: usize = 256;
const BULK_CHANGES_MIN: usize = 1000;

/// Size of the lines of one loop iteration above which denied reads are only counted. One request
/// or event can cause thousands of denials.
const DENIED_LINES_BYTES_MAX: usize = 1 << 20;

/// The opcode and path of each read that an ACL denied within one request. `None` if the audit log
/// is disabled.
#[derive(Default)]
pub(crate) struct DeniedReads(Option<Vec<(i32, String)>>);

impl DeniedReads {
    pub(crate) fn new(is_audited: bool) -> DeniedReads {
        DeniedReads(is_audited.then(Vec::new))
    }

    #[cold]
    pub(crate) fn push(&mut self, op: i32, path: &str) {
        if let Some(reads) = &mut self.0 {
            reads.push((op, path.to_owned()));
        }
    }
}

/// One change within a request.
struct AuditedChange {
    operation: &'static str,
    path: String,
    /// The `znode_type` or `acl` field, with a leading tab.
    extra_fields: Cow<'static, str>,
}

type AuditedChanges = SmallVec<AuditedChange, 1>;

struct AuditedRequest {
    at_ms: u64,
    client_fields: Rc<str>,
    parts: AuditedChanges,
    is_multi: bool,
}

/// The fields that identify a connection's client, and what they were formatted from.
struct ClientFields {
    session: i64,
    /// A login replaces the identities. This reference keeps their address from being reused.
    ids: Weak<Identities>,
    text: Rc<str>,
}

/// Produces the audit log lines of one shard.
pub(crate) struct ShardAuditLog {
    /// Requests in flight, by connection and sequence number.
    in_flight: IdMap<(ConnId, u32), AuditedRequest>,
    /// For connections whose `user` field was truncated: how many of their identities have been
    /// logged in full.
    logged_identities: IdMap<ConnId, usize>,
    /// For the open connections that have had a line.
    clients: IdMap<ConnId, ClientFields>,
    next_scan_ms: u64,
    lines: AuditLines,
    /// Denied reads that have no line in `lines`.
    omitted: u64,
    /// The user that the server runs as; `None` if the audit log is disabled.
    server_user: Option<String>,
}

impl ShardAuditLog {
    pub(crate) fn new(server_user: Option<String>) -> ShardAuditLog {
        ShardAuditLog {
            in_flight: Default::default(),
            logged_identities: Default::default(),
            clients: Default::default(),
            next_scan_ms: 0,
            lines: AuditLines::default(),
            omitted: 0,
            server_user,
        }
    }

    /// Callers check this before they report a request or a transaction.
    pub(crate) fn is_enabled(&self) -> bool {
        self.server_user.is_some()
    }

    /// Takes the lines produced since the last call.
    pub(crate) fn take_lines(&mut self) -> AuditLines {
        if self.omitted > 0 {
            let count = format!("\tcount={}", std::mem::take(&mut self.omitted));
            self.line(
                &format!("user={}", self.server_user()),
                "deniedReadsOmitted",
                None,
                &count,
                "failure",
            );
        }
        std::mem::take(&mut self.lines)
    }

    /// Records a request that is submitted to the pipeline.
    pub(crate) fn on_submitted(
        &mut self,
        conn: &ClientConn,
        sequence: u32,
        op: i32,
        body: &[u8],
        now_ms: u64,
    ) {
        if now_ms >= self.next_scan_ms {
            self.next_scan_ms = now_ms + SCAN_INTERVAL_MS;
            let lost: Vec<AuditedRequest> = self
                .in_flight
                .extract_if(|_, audited| audited.at_ms + REQUEST_LOST_MS < now_ms)
                .map(|(_, audited)| audited)
                .collect();
            for audited in &lost {
                self.report(audited, None, "invoked");
            }
        }
        let Ok(request) = Request::decode(op, body) else {
            return;
        };
        let (parts, is_multi) = match &request {
            Request::Multi(ops) => (audited_changes(ops), true),
            other => (audited_change(other).into_iter().collect(), false),
        };
        if !parts.is_empty() {
            let client_fields = if parts.len() < BULK_CHANGES_MIN {
                self.client_fields(conn)
            } else {
                self.format_client(conn, BULK_USERS_BYTES_MAX).into()
            };
            let audited = AuditedRequest {
                at_ms: now_ms,
                client_fields,
                parts,
                is_multi,
            };
            self.in_flight.insert((conn.id, sequence), audited);
        }
    }

    /// Logs the outcome of a request whose transaction has been applied.
    pub(crate) fn on_applied(
        &mut self,
        conn: ConnId,
        sequence: u32,
        op: &ArchivedOp<'_>,
        results: &[OpResult],
    ) {
        let Some(audited) = self.in_flight.remove(&(conn, sequence)) else {
            return;
        };
        match op {
            ArchivedOp::Change(change) => {
                self.report(&audited, Some(std::slice::from_ref(change)), "success")
            }
            ArchivedOp::Multi(changes) => self.report(&audited, Some(changes), "success"),
            ArchivedOp::Replace if matches!(results, [OpResult::Error(_)]) => {
                self.report(&audited, None, "failure")
            }
            ArchivedOp::MembersSettled | ArchivedOp::Replace => {
                self.report(&audited, None, "success")
            }
            _ => self.report(&audited, None, "failure"),
        }
    }

    /// Logs the outcome of a request that has no transaction.
    pub(crate) fn on_answered(&mut self, conn: ConnId, sequence: u32, response: SequencerResponse) {
        let result = match response {
            SequencerResponse::Synced => "success",
            SequencerResponse::Refused { .. } => "failure",
            _ => return,
        };
        if let Some(audited) = self.in_flight.remove(&(conn, sequence)) {
            self.report(&audited, None, result);
        }
    }

    /// Logs a write that the shard has rejected without submitting it.
    pub(crate) fn on_rejected(&mut self, conn: &ClientConn, op: i32, body: &[u8], now_ms: u64) {
        if self.is_enabled() {
            self.on_submitted(conn, Origin::NO_REQUEST, op, body, now_ms);
            if let Some(audited) = self.in_flight.remove(&(conn.id, Origin::NO_REQUEST)) {
                self.report(&audited, None, "failure");
            }
        }
    }

    fn report(
        &mut self,
        audited: &AuditedRequest,
        changes: Option<&[ArchivedChange<'_>]>,
        result: &str,
    ) {
        if audited.is_multi && changes.is_none() {
            return self.line(&audited.client_fields, "multiOperation", None, "", result);
        }
        for (
            index,
            AuditedChange {
                operation,
                path,
                extra_fields,
            },
        ) in audited.parts.iter().enumerate()
        {
            // Log a sequential node under its generated name.
            let path = match changes.and_then(|changes| changes.get(index)) {
                Some(ArchivedChange::Create { path, .. }) => path,
                Some(
                    ArchivedChange::Check
                    | ArchivedChange::CreateSkipped { .. }
                    | ArchivedChange::DeleteSkipped,
                ) => continue,
                _ => path.as_str(),
            };
            self.line(
                &audited.client_fields,
                operation,
                Some(path),
                extra_fields,
                result,
            );
        }
    }

    /// Logs a denied operation that names no node.
    pub(crate) fn on_denied(&mut self, conn: &ClientConn, operation: &str) {
        self.log_failure(conn, operation, None);
    }

    fn log_failure(&mut self, conn: &ClientConn, operation: &str, path: Option<&str>) {
        if self.is_enabled() {
            let client_fields = self.client_fields(conn);
            self.line(&client_fields, operation, path, "", "failure");
        }
    }

    #[inline]
    pub(crate) fn on_denied_reads(&mut self, conn: &ClientConn, denied: DeniedReads) {
        let Some(reads) = denied.0 else { return };
        for (op, path) in reads {
            let operation = match Operation::of(op) {
                Operation::GetData => "getData",
                Operation::GetAcl => "getAcl",
                Operation::GetChildren => "getChildren",
                Operation::Exists => "exists",
                Operation::Watches => "setWatches",
                _ => "read",
            };
            self.on_denied_read(conn, operation, &path);
        }
    }

    #[cold]
    pub(crate) fn on_denied_read(&mut self, conn: &ClientConn, operation: &str, path: &str) {
        if self.lines.text_bytes() < DENIED_LINES_BYTES_MAX {
            self.log_failure(conn, operation, Some(path));
        } else {
            self.omitted += 1;
        }
    }

    /// Logs the deletion of an ephemeral node whose session has ended.
    pub(crate) fn on_ephemeral_deleted(&mut self, session: i64, path: &str) {
        let server_fields = format!("session=0x{session:x}\tuser={}", self.server_user());
        self.line(
            &server_fields,
            "ephemeralZNodeDeletionOnSessionCloseOrExpire",
            Some(path),
            "",
            "success",
        );
    }

    pub(crate) fn on_conn_closed(&mut self, conn: ConnId) {
        self.logged_identities.remove(&conn);
        self.clients.remove(&conn);
    }

    /// Like [`ShardAuditLog::format_client`], but formats once per session and login.
    fn client_fields(&mut self, conn: &ClientConn) -> Rc<str> {
        if let Some(known) = self.clients.get(&conn.id)
            && known.session == conn.session.id()
            && known.ids.as_ptr() == Rc::as_ptr(&conn.ids)
        {
            return known.text.clone();
        }
        let text: Rc<str> = self.format_client(conn, USERS_BYTES_MAX).into();
        // Nothing would remove the entry of a connection that is already closed.
        if conn.phase != ConnPhase::Closing {
            let fields = ClientFields {
                session: conn.session.id(),
                ids: Rc::downgrade(&conn.ids),
                text: text.clone(),
            };
            self.clients.insert(conn.id, fields);
        }
        text
    }

    /// Returns the fields that identify the client. Before it truncates the identities, it logs
    /// those that have no line of their own yet.
    fn format_client(&mut self, conn: &ClientConn, users_bytes_max: usize) -> String {
        let fields = |users: &str| {
            format!(
                "session=0x{:x}\tuser={users}\tip={}",
                conn.session.id(),
                conn.peer.ip().to_canonical()
            )
        };
        let ids = conn.ids.list();
        let (listed, is_complete) = users(ids, users_bytes_max);
        if is_complete {
            return fields(&listed);
        }
        let logged = self
            .logged_identities
            .insert(conn.id, ids.len())
            .unwrap_or(0);
        if logged < ids.len() {
            let (unlogged, _) = users(&ids[logged..], usize::MAX);
            self.line(&fields(&unlogged), "identities", None, "", "success");
        }
        fields(&(listed + "..."))
    }

    fn server_user(&self) -> String {
        strip_controls(self.server_user.as_deref().unwrap_or_default()).into()
    }

    /// `actor` is the fields that identify the client or the server.
    fn line(
        &mut self,
        actor: &str,
        operation: &str,
        path: Option<&str>,
        extra_fields: &str,
        result: &str,
    ) {
        self.lines.push(&[
            actor,
            "\toperation=",
            operation,
            path.map_or("", |_| "\tznode="),
            &strip_controls(path.unwrap_or_default()),
            extra_fields,
            "\tresult=",
            result,
        ]);
    }
}

/// Lists identities up to `bytes_max`, and returns whether that is all of them. A `digest` identity
/// is reduced to its user name.
fn users(ids: &[AuthId], bytes_max: usize) -> (String, bool) {
    let mut listed = String::new();
    for AuthId { scheme, id } in ids {
        let name = if scheme == "digest" {
            shown_user(id)
        } else {
            id
        };
        if !listed.is_empty() && !name.is_empty() {
            listed.push(',');
        }
        let end = name.floor_char_boundary(bytes_max.saturating_sub(listed.len()));
        listed.push_str(&name[..end]);
        if end < name.len() {
            return (strip_controls(&listed).into(), false);
        }
    }
    (strip_controls(&listed).into(), true)
}

/// Removes control characters, which include the field and line separators.
fn strip_controls(text: &str) -> Cow<'_, str> {
    // Without an early exit, the loop compiles to vector instructions.
    let is_printable_ascii = text
        .bytes()
        .fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    if is_printable_ascii {
        return text.into();
    }
    text.chars().filter(|c| !c.is_control()).collect()
}

/// Returns one entry per operation, so that indexes match the changes of the transaction.
fn audited_changes(ops: &MultiOps<'_>) -> AuditedChanges {
    ops.iter()
        .map(|op| {
            audited_change(&op).unwrap_or(AuditedChange {
                operation: "check",
                path: String::new(),
                extra_fields: "".into(),
            })
        })
        .collect()
}

fn audited_change(request: &Request<'_>) -> Option<AuditedChange> {
    let (operation, path, extra_fields) = match request {
        Request::Create(create)
        | Request::Create2(create)
        | Request::CreateContainer(create)
        | Request::CreateTtl(create, _) => {
            ("create", &*create.path, type_field(create.mode).into())
        }
        Request::Extension(ExtensionRequest::CreateIfNotExists(create)) => {
            ("create", &*create.path, type_field(create.mode).into())
        }
        Request::Delete { path, .. }
        | Request::Extension(
            ExtensionRequest::RemoveRecursive { path, .. }
            | ExtensionRequest::TryRemove { path, .. },
        ) => ("delete", &**path, "".into()),
        Request::SetData { path, .. } => ("setData", &**path, "".into()),
        Request::SetAcl { path, acl, .. } => (
            "setAcl",
            &**path,
            format!("\tacl={}", format_acl(acl)).into(),
        ),
        Request::Reconfig(_) => ("reconfig", "", "".into()),
        Request::Extension(ExtensionRequest::Replace) => ("restore", "", "".into()),
        Request::Extension(ExtensionRequest::Lead { .. }) => ("transferLeadership", "", "".into()),
        _ => return None,
    };
    Some(AuditedChange {
        operation,
        path: path.to_owned(),
        extra_fields,
    })
}

/// Returns the field with ZooKeeper's name for the create mode.
fn type_field(mode: CreateMode) -> &'static str {
    match mode {
        CreateMode::Persistent => "\tznode_type=persistent",
        CreateMode::Ephemeral => "\tznode_type=ephemeral",
        CreateMode::PersistentSequential => "\tznode_type=persistent_sequential",
        CreateMode::EphemeralSequential => "\tznode_type=ephemeral_sequential",
        CreateMode::Container => "\tznode_type=container",
        CreateMode::Ttl => "\tznode_type=persistent_with_ttl",
        CreateMode::TtlSequential => "\tznode_type=persistent_sequential_with_ttl",
        CreateMode::Unknown(_) => "\tznode_type=unknown",
    }
}

/// Formats an ACL as ZooKeeper does, without separators between entries. The ACL is as the client
/// sent it, so an id may be `USER:PASSWORD` under any scheme.
fn format_acl(acl: &AclList<'_>) -> String {
    let mut text = String::new();
    for entry in acl.iter() {
        let id = match entry.scheme {
            // The server ignores this id.
            "auth" => "",
            // A colon is part of these ids.
            "ip" | "x509" => entry.id,
            _ => shown_user(entry.id),
        };
        write!(text, "{}:{}:", entry.scheme, id).expect("writing to a String cannot fail");
        text.extend(
            [(4, 'c'), (8, 'd'), (1, 'r'), (2, 'w'), (16, 'a')]
                .iter()
                .filter(|(bit, _)| entry.perms & bit != 0)
                .map(|(_, c)| c),
        );
    }
    strip_controls(&text).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::session::conn_session::ConnSession;

    #[test]
    fn exactly_the_control_characters_are_stripped() {
        for c in '\0'..'\u{300}' {
            let start = "a".repeat(c as usize % 70);
            let text = format!("{start}{c}");
            let expected = if c.is_control() { &start } else { &text };
            assert_eq!(strip_controls(&text), expected.as_str());
        }
    }

    #[test]
    fn an_acl_shows_no_password() {
        let typed = "auth:ann:pw:r,auth:pw:r,Digest:ann:pw:r,sasl:ann:pw:r,ip:::1:r";
        let acl = falconer_wire::acl_text::encoded(typed).unwrap();
        assert_eq!(
            format_acl(&acl.list()),
            "auth::rauth::rDigest:ann:rsasl:ann:rip:::1:r"
        );
    }

    #[test]
    fn the_client_fields_follow_the_session_and_each_login_and_end_with_the_connection() {
        let mut audit = ShardAuditLog::new(Some("zk".into()));
        let mut conn = ClientConn::new(ConnId::new(0, 0), ([10, 0, 0, 1], 1).into(), [0; 16], 0);
        for step in 0..20 {
            if step % 4 == 0 {
                conn.session = ConnSession::with_id(conn.session.id() + 1);
            } else {
                conn.set_identities(conn.ids.with(vec![AuthId {
                    scheme: "sasl".into(),
                    id: format!("{step:0100}"),
                }]));
            }
            let fields = audit.client_fields(&conn);
            assert_eq!(*fields, audit.format_client(&conn, USERS_BYTES_MAX));
            assert!(Rc::ptr_eq(&fields, &audit.client_fields(&conn)));
        }

        conn.phase = ConnPhase::Closing;
        audit.on_conn_closed(conn.id);
        audit.on_denied(&conn, "handshake");
        assert!(audit.clients.is_empty());
    }
}
