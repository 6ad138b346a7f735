//! Matches each committed transaction to its request and compares its result with the model's. An
//! unknown origin, a duplicate or a different result is a violation.

use super::{
    CheckedConnId, CheckedRequest, ClientChecker, ConnEndReason, ConnKey, SimHandshake,
    SubmitOutcome, violated,
};
use crate::model::{ModelChange, ModelOutcome, parent};
use crate::request::SimRequest;
use crate::server_list::MOVED_PORT;
use falconer_wire::batch::Batch;
use falconer_wire::code::Code;
use falconer_wire::members::Members;
use falconer_wire::record::Acl;
use falconer_wire::txn::{ArchivedAclRef, ArchivedChange, ArchivedOp, ArchivedTxn, Origin};
use falconer_wire::zxid::Zxid;
use rkyv::option::ArchivedOption;
use rkyv::vec::ArchivedVec;

/// Transactions between two prunings of the model's history.
const FORGET_EVERY: u64 = 1024;

impl ClientChecker {
    /// Checks the next committed batch. Call once, when the first server publishes it.
    pub(crate) fn observe(&mut self, batch: &Batch, now_ms: u64) {
        for txn in batch.txns() {
            self.observe_txn(txn, now_ms);
        }
    }

    fn observe_txn(&mut self, txn: &ArchivedTxn<'_>, now_ms: u64) {
        let zxid = txn.zxid.to_native();
        let last = self.model.zxid();
        let next_epoch = zxid.epoch() > last.epoch() && zxid.counter() == 0;
        if zxid != last.next() && !next_epoch {
            violated("A7", format_args!("{zxid} comes after {last}"));
        }
        self.model.begin(zxid, txn.time_ms.to_native());
        self.judged.txns += 1;
        let origin = ConnKey::from(&txn.origin);
        // The write that caused an identification follows it, unless a change of leader has dropped
        // that write.
        if let Some(session) = self.identified.take().filter(|_| !next_epoch)
            && !(self.consumer_conns.contains(&origin) && txn.session == session)
        {
            violated(
                "E8",
                format_args!("{last} identifies session 0x{session:x}, which is not open"),
            );
        }
        if origin == ConnKey::from(&Origin::default()) {
            self.check_server_txn(txn, now_ms);
        } else if self.consumer_conns.contains(&origin) {
            self.check_consumer_txn(txn, now_ms);
        } else if txn.origin.sequence == Origin::NO_REQUEST {
            self.check_prerequisite_txn(txn, origin);
        } else {
            self.by_a_client(txn, origin, now_ms);
        }
        if self.judged.txns.is_multiple_of(FORGET_EVERY) {
            self.forget();
        }
    }

    /// Checks a transaction without a client request, such as a new epoch, an expiry or a reaped
    /// node.
    fn check_server_txn(&mut self, txn: &ArchivedTxn<'_>, now_ms: u64) {
        let zxid = txn.zxid.to_native();
        let session = txn.session.to_native();
        match &txn.op {
            ArchivedOp::NewEpoch { leader } if zxid.counter() == 0 => {
                self.epoch_ms = now_ms;
                self.leaders.insert(zxid.epoch(), leader.to_native());
            }
            ArchivedOp::Admit { .. } => {}
            ArchivedOp::Change(change) if change.starts_counting_sets() => {
                self.model.counts_sets = true
            }
            ArchivedOp::Identify { .. }
                if self.model.is_open(session) || self.is_local(session) => {}
            ArchivedOp::Identify { .. } => self.identified = Some(session),
            ArchivedOp::MembersSettled if self.settings.in_ensemble => {}
            // The reconfig response is checked when it arrives.
            ArchivedOp::Members { text } if self.settings.in_ensemble => {
                self.has_membership = true;
                let listed = text.lines().filter_map(|line| {
                    let (server, rest) = line.strip_prefix("server.")?.split_once('=')?;
                    Some((server.parse().ok()?, rest.contains(":observer")))
                });
                let servers =
                    Members::parse(text).map_or(Vec::new(), |members| members.servers().to_vec());
                self.model.moved = servers
                    .iter()
                    .filter(|server| server.peer_port == MOVED_PORT)
                    .map(|server| server.id)
                    .collect();
                let expected = self.model.list(listed.collect());
                if *expected != **text {
                    violated(
                        "E1",
                        format_args!("{zxid}: membership is {text:?}, expected {expected:?}"),
                    );
                }
            }
            ArchivedOp::CloseSession if self.model.is_open(session) => {
                self.session_ended(session, None, zxid, now_ms);
                self.model.close_session(session);
            }
            ArchivedOp::CloseSession => violated(
                "G5",
                format_args!("{zxid} closes session 0x{session:x}, which is not open"),
            ),
            ArchivedOp::Error { code }
                if code.to_native() == Code::SESSION_EXPIRED && !self.model.is_open(session) => {}
            ArchivedOp::Change(ArchivedChange::Delete { path, .. })
                if self.model.may_reap(path) =>
            {
                self.judged.reaped += 1;
                self.gone(path);
                self.model.reap(path);
            }
            op => violated(
                "E8",
                format_args!("no request matches {zxid}: {}", shown(op)),
            ),
        }
    }

    /// Checks a transaction that is a prerequisite of a request.
    fn check_prerequisite_txn(&mut self, txn: &ArchivedTxn<'_>, origin: ConnKey) {
        let zxid = txn.zxid.to_native();
        let session = txn.session.to_native();
        match (&txn.op, self.keys.get(&origin)) {
            (
                ArchivedOp::CreateSession {
                    timeout_ms,
                    password,
                },
                Some(link),
            ) => {
                self.upgraded(session, timeout_ms.to_native(), *password, *link, zxid);
            }
            (op, _) => violated(
                "E8",
                format_args!("no request of {origin:?} needs {zxid}: {}", shown(op)),
            ),
        }
    }

    fn by_a_client(&mut self, txn: &ArchivedTxn<'_>, origin: ConnKey, now_ms: u64) {
        let zxid = txn.zxid.to_native();
        let session = txn.session.to_native();
        let Some(&link) = self.keys.get(&origin) else {
            violated(
                "E8",
                format_args!("{zxid} answers {origin:?}, which has no pending request"),
            )
        };
        let sequence = self.numbered(
            link,
            txn.origin.sequence.to_native() & Origin::REQUEST_NUMBERS,
            zxid,
        );
        let (wanted, ids) = self.take_submit(link, sequence, zxid);
        let outcome = match wanted {
            CheckedRequest::Connect(hello) => {
                self.handshake(txn, link, hello, now_ms);
                ModelOutcome::Error(Code::OK)
            }
            CheckedRequest::Do(request) => {
                self.check_session_owner(session, link, zxid);
                if matches!(*request, SimRequest::CloseSession) && self.model.is_open(session) {
                    if !matches!(txn.op, ArchivedOp::CloseSession) {
                        violated(
                            "G2",
                            format_args!(
                                "{zxid} should close session 0x{session:x}: {}",
                                shown(&txn.op)
                            ),
                        );
                    }
                    self.session_ended(session, Some(link), zxid, now_ms);
                    self.model.close_session(session);
                    ModelOutcome::Error(Code::OK)
                } else {
                    let outcome = self.write(txn, session, &request, &ids);
                    if matches!(outcome, ModelOutcome::One(ModelChange::Replaced)) {
                        self.all_sessions_ended(link, zxid);
                    }
                    outcome
                }
            }
        };
        let (err, record) = outcome.reply();
        let conn = self.conns.get_mut(&link).expect("it asked");
        let at = (sequence - conn.first_sequence) as usize;
        conn.submits[at].outcome = SubmitOutcome::Committed { zxid, err, record };
        self.judged.unanswered += u64::from(conn.left_behind);
    }

    /// Maps a sequence number to a request. Linearizable reads also use numbers, possibly one for
    /// several reads, so in that mode the result is the next request that produces a transaction.
    fn numbered(&mut self, link: CheckedConnId, number: u32, zxid: Zxid) -> u32 {
        if !self.settings.linearizable_reads {
            return number;
        }
        let conn = self
            .conns
            .get_mut(&link)
            .expect("every key maps to a connection");
        let done = conn.next_commit.saturating_sub(conn.first_sequence) as usize;
        let becomes_one = |submit: &super::CheckedSubmit| match &submit.wanted {
            CheckedRequest::Do(request) => {
                request.is_write() && submit.outcome == SubmitOutcome::Sent
            }
            CheckedRequest::Connect(_) => submit.outcome == SubmitOutcome::Sent,
        };
        let next = conn
            .submits
            .iter()
            .skip(done)
            .position(becomes_one)
            .map(|at| conn.first_sequence + (done + at) as u32);
        let fits = |next: &u32| {
            number >= conn.next_number && (*next..=*next + conn.reads).contains(&number)
        };
        let Some(next) = next.filter(fits) else {
            violated(
                "E8",
                format_args!(
                    "{zxid} answers request {number} of {link:?}, next is {next:?} behind {} reads",
                    conn.reads
                ),
            )
        };
        conn.next_number = number + 1;
        next
    }

    /// Takes the connection's request `sequence`, which must be its next one and not yet committed.
    fn take_submit(
        &mut self,
        link: CheckedConnId,
        sequence: u32,
        zxid: Zxid,
    ) -> (CheckedRequest, crate::model::Ids) {
        let refusals = self.settings.refusals;
        let conn = self
            .conns
            .get_mut(&link)
            .expect("every key maps to a connection");
        let at = sequence
            .checked_sub(conn.first_sequence)
            .map(|at| at as usize);
        let Some(submit) = at.and_then(|at| conn.submits.get(at)) else {
            violated(
                "E8",
                format_args!(
                    "{zxid} answers request {sequence} of {link:?}, which was never sent or is done"
                ),
            )
        };
        match &submit.outcome {
            SubmitOutcome::Sent => {}
            SubmitOutcome::Committed { zxid: before, .. } => violated(
                "E8",
                format_args!(
                    "{zxid} repeats the request committed at {before}: {:?}",
                    submit.wanted
                ),
            ),
            SubmitOutcome::Refused => violated(
                "E8",
                format_args!("{zxid} commits a rejected request: {:?}", submit.wanted),
            ),
        }
        if sequence < conn.next_commit {
            violated(
                "E2",
                format_args!(
                    "{zxid} is request {sequence} of {link:?}, after request {}",
                    conn.next_commit - 1
                ),
            );
        }
        let skipped = (conn.next_commit.max(conn.first_sequence)..sequence)
            .map(|s| &conn.submits[(s - conn.first_sequence) as usize]);
        let writes = |submit: &&super::CheckedSubmit| match &submit.wanted {
            CheckedRequest::Do(request) => {
                request.is_write()
                    && submit.outcome == SubmitOutcome::Sent
                    && !(refusals && request.may_grow())
            }
            CheckedRequest::Connect(_) => !refusals,
        };
        if let Some(skipped) = skipped.into_iter().find(writes) {
            violated(
                "E2",
                format_args!(
                    "{zxid} is request {sequence} of {link:?}, but skips {:?}",
                    skipped.wanted
                ),
            );
        }
        conn.next_commit = sequence + 1;
        (submit.wanted.clone(), submit.ids.clone())
    }

    fn handshake(
        &mut self,
        txn: &ArchivedTxn<'_>,
        link: CheckedConnId,
        hello: SimHandshake,
        now_ms: u64,
    ) {
        let zxid = txn.zxid.to_native();
        let session = txn.session.to_native();
        let wanted_ms = hello.timeout_ms.clamp(
            self.settings.session_timeout_ms_min,
            self.settings.session_timeout_ms_max,
        );
        let timeout = |timeout_ms: i32| {
            if timeout_ms != wanted_ms {
                violated(
                    "G4",
                    format_args!(
                        "{zxid}: session 0x{session:x} got a timeout of {timeout_ms} ms, not {wanted_ms} ms"
                    ),
                );
            }
        };
        match &txn.op {
            ArchivedOp::CreateSession {
                timeout_ms,
                password,
            } if hello.session == 0 => {
                timeout(timeout_ms.to_native());
                if session == 0 || !self.model.create_session(session, wanted_ms, *password) {
                    violated(
                        "G5",
                        format_args!("{zxid} creates session 0x{session:x} a second time"),
                    );
                }
                self.session_owned(session, link, wanted_ms, zxid, now_ms);
            }
            // Resuming a local session may upgrade it.
            ArchivedOp::CreateSession {
                timeout_ms,
                password,
            } if hello.session == session && hello.password_right => {
                timeout(timeout_ms.to_native());
                let clock = self.on_session_upgraded(session, wanted_ms, *password, zxid);
                self.clocks.insert(session, clock);
                self.session_owned(session, link, wanted_ms, zxid, now_ms);
            }
            ArchivedOp::AttachSession { timeout_ms }
                if hello.session == session && session != 0 =>
            {
                if !self.model.is_open(session) {
                    violated(
                        "G5",
                        format_args!("{zxid} resumes session 0x{session:x}, which is closed"),
                    );
                }
                if !hello.password_right {
                    violated(
                        "G6",
                        format_args!("{zxid} resumes session 0x{session:x} with a wrong password"),
                    );
                }
                timeout(timeout_ms.to_native());
                self.model.attach_session(session, wanted_ms);
                self.session_owned(session, link, wanted_ms, zxid, now_ms);
            }
            ArchivedOp::Error { code }
                if code.to_native() == Code::SESSION_EXPIRED && hello.session != 0 =>
            {
                if self.model.is_open(hello.session) && hello.password_right {
                    violated(
                        "G5",
                        format_args!(
                            "{zxid} rejects session 0x{:x}, which is open",
                            hello.session
                        ),
                    );
                }
            }
            op => violated(
                "E8",
                format_args!("{zxid} answers {hello:?} with {}", shown(op)),
            ),
        }
    }

    /// Checks that a write comes from the connection that owns the session.
    fn check_session_owner(&self, session: i64, link: CheckedConnId, zxid: Zxid) {
        let conn = &self.conns[&link];
        if conn.session != session {
            violated(
                "E8",
                format_args!(
                    "{zxid} is for session 0x{session:x}, but was requested in session 0x{:x}",
                    conn.session
                ),
            );
        }
        if let Some((at, ConnEndReason::Moved)) = conn.end {
            violated(
                "G6",
                format_args!(
                    "{zxid} was requested on a connection that lost session 0x{session:x} at {at}"
                ),
            );
        }
    }

    /// Executes a write on the model and compares the outcome with the transaction.
    fn write(
        &mut self,
        txn: &ArchivedTxn<'_>,
        session: i64,
        request: &SimRequest,
        ids: &crate::model::Ids,
    ) -> ModelOutcome {
        let zxid = txn.zxid.to_native();
        let open = self.model.is_open(session) || self.is_local(session);
        let outcome = if open {
            self.sequential(request, &txn.op);
            match (request, &txn.op) {
                (SimRequest::Reconfig(intent), ArchivedOp::Error { code }) => {
                    self.model.reconfigured(
                        ClientChecker::requester(session, ids),
                        intent,
                        Some(code.to_native()),
                    )
                }
                (SimRequest::Reconfig(intent), _) => {
                    self.model
                        .reconfigured(ClientChecker::requester(session, ids), intent, None)
                }
                (SimRequest::Replace, ArchivedOp::Error { code })
                    if self.memory_errors.may_refuse_restores
                        && code.to_native() == Code::SYSTEM_ERROR =>
                {
                    falconer_wire::mark!("restore refused for lack of memory");
                    ModelOutcome::Error(Code::SYSTEM_ERROR)
                }
                // Not every server supports the operation yet.
                (SimRequest::Replace, ArchivedOp::Error { code })
                    if code.to_native() == Code::UNIMPLEMENTED =>
                {
                    ModelOutcome::Error(Code::UNIMPLEMENTED)
                }
                _ => self
                    .model
                    .execute(ClientChecker::requester(session, ids), request),
            }
        } else {
            ModelOutcome::Error(Code::SESSION_EXPIRED)
        };
        self.judged.errors += u64::from(matches!(
            outcome,
            ModelOutcome::Error(_) | ModelOutcome::MultiError(_)
        ));
        self.judged.multis += u64::from(matches!(request, SimRequest::Multi(_)));
        if let Err(why) = same(&outcome, &txn.op) {
            let id = match (open, request) {
                (false, SimRequest::Create { mode, .. }) if mode.is_ephemeral() => "G1",
                (false, _) => "G5",
                (_, SimRequest::Multi(_)) => "E7",
                _ => "E1",
            };
            let committed = shown(&txn.op);
            violated(
                id,
                format_args!(
                    "{zxid}, session 0x{session:x}, {request:?}: {why}; expected {outcome:?}, committed {committed}"
                ),
            );
        }
        outcome
    }

    /// Checks sequential names independently of the model.
    fn sequential(&mut self, request: &SimRequest, op: &ArchivedOp<'_>) {
        match (request, op) {
            (request, ArchivedOp::Change(change)) => self.sequential_one(request, change),
            (SimRequest::Multi(requests), ArchivedOp::Multi(changes)) => {
                for (request, change) in requests.iter().zip(changes.iter()) {
                    self.sequential_one(request, change);
                }
            }
            _ => {}
        }
    }

    fn sequential_one(&mut self, request: &SimRequest, change: &ArchivedChange<'_>) {
        match (request, change) {
            (
                SimRequest::Create {
                    path: requested,
                    mode,
                    ..
                },
                ArchivedChange::Create { path, .. },
            ) if mode.is_sequential() => {
                self.judged.sequential += 1;
                // A parent created by the same multi has no counter yet, so it starts at 0.
                let above = parent(path).unwrap_or("/");
                let czxid = self
                    .model
                    .parent_counter(path)
                    .map_or(self.model.zxid(), |(czxid, _)| czxid);
                self.sequences.made(requested, path, above, czxid);
            }
            (_, ArchivedChange::Delete { path, .. }) => self.gone(path),
            (_, ArchivedChange::DeleteTree { path, .. }) => self.sequences.tree_gone(path),
            _ => {}
        }
    }

    fn gone(&mut self, path: &str) {
        if let Some(czxid) = self.model.created_at(path) {
            self.sequences.gone(path, czxid);
        }
    }
}

type ArchivedAcl<'a> = ArchivedOption<ArchivedVec<ArchivedAclRef<'a>>>;

/// Compares the committed operation with the model's outcome.
fn same(outcome: &ModelOutcome, op: &ArchivedOp<'_>) -> Result<(), String> {
    match (outcome, op) {
        (ModelOutcome::Error(expected), ArchivedOp::Error { code })
            if *expected == code.to_native() =>
        {
            Ok(())
        }
        (ModelOutcome::MultiError(expected), ArchivedOp::MultiError { codes })
            if expected
                .iter()
                .copied()
                .eq(codes.iter().map(|c| c.to_native())) =>
        {
            Ok(())
        }
        (ModelOutcome::One(ModelChange::Members { .. }), ArchivedOp::MembersSettled) => Ok(()),
        (
            ModelOutcome::One(ModelChange::Replaced) | ModelOutcome::Error(Code::BAD_ARGUMENTS),
            ArchivedOp::Replace,
        ) => Ok(()),
        (ModelOutcome::One(expected), ArchivedOp::Change(change)) => same_change(expected, change),
        (ModelOutcome::Multi(expected), ArchivedOp::Multi(changes))
            if expected.len() == changes.len() =>
        {
            expected
                .iter()
                .zip(changes.iter())
                .try_for_each(|(expected, change)| same_change(expected, change))
        }
        _ => Err("different result".into()),
    }
}

fn same_change(expected: &ModelChange, change: &ArchivedChange<'_>) -> Result<(), String> {
    let check = |what: &str, same: bool| {
        if same {
            Ok(())
        } else {
            Err(format!("different {what}"))
        }
    };
    match (expected, change) {
        (
            ModelChange::Create {
                path,
                data,
                acl,
                owner,
                parent_creates,
                with_stat,
                ..
            },
            ArchivedChange::Create {
                path: made,
                data: held,
                acl: list,
                owner: by,
                parent_creates: creates,
                with_stat: answered,
                ..
            },
        ) => {
            check("path", **path == **made)?;
            check("data", data.as_deref() == held.as_ref().map(|d| &**d))?;
            check("access control list", same_acl(acl, list))?;
            check("owner", *owner == by.to_native())?;
            check("count of creates", *parent_creates == creates.to_native())?;
            check("kind of reply", with_stat == answered)
        }
        (ModelChange::Delete { path }, ArchivedChange::Delete { path: deleted, .. }) => {
            check("path", **path == **deleted)
        }
        (
            ModelChange::SetData { path, data, stat },
            ArchivedChange::SetData {
                path: set,
                data: held,
                version,
                ..
            },
        ) => {
            check("path", **path == **set)?;
            check("data", data.as_deref() == held.as_ref().map(|d| &**d))?;
            check("version", stat.version == version.to_native())
        }
        (
            ModelChange::SetAcl { path, acl, stat },
            ArchivedChange::SetAcl {
                path: set,
                acl: list,
                aversion,
                ..
            },
        ) => {
            check("path", **path == **set)?;
            check("access control list", same_acl(acl, list))?;
            check("aversion", stat.aversion == aversion.to_native())
        }
        (ModelChange::DeleteTree { path }, ArchivedChange::DeleteTree { path: deleted, .. }) => {
            check("path", **path == **deleted)
        }
        (ModelChange::CreateSkipped { path }, ArchivedChange::CreateSkipped { path: found }) => {
            check("path", **path == **found)
        }
        (ModelChange::DeleteSkipped, ArchivedChange::DeleteSkipped)
        | (ModelChange::Check, ArchivedChange::Check) => Ok(()),
        _ => Err("different kind of change".into()),
    }
}

/// Compares ACLs. `None` stands for the open ACL.
fn same_acl(expected: &[Acl], list: &ArchivedAcl<'_>) -> bool {
    match list.as_ref() {
        None => {
            matches!(expected, [one] if one.perms == 31 && one.scheme == "world" && one.id == "anyone")
        }
        Some(list) => {
            let same = |(a, b): (&Acl, &ArchivedAclRef<'_>)| {
                a.perms == b.perms.to_native() as i32 && *a.scheme == *b.scheme && *a.id == *b.id
            };
            expected.len() == list.len() && expected.iter().zip(list.iter()).all(same)
        }
    }
}

/// Formats a committed operation for a violation report.
fn shown(op: &ArchivedOp<'_>) -> String {
    match op {
        ArchivedOp::Change(change) => shown_change(change),
        ArchivedOp::Multi(changes) => format!(
            "multi {:?}",
            changes.iter().map(shown_change).collect::<Vec<_>>()
        ),
        ArchivedOp::Error { code } => format!("error {}", code.to_native()),
        ArchivedOp::MultiError { codes } => format!(
            "errors {:?}",
            codes.iter().map(|c| c.to_native()).collect::<Vec<_>>()
        ),
        ArchivedOp::CreateSession { timeout_ms, .. } => {
            format!("a session with a timeout of {timeout_ms} ms")
        }
        ArchivedOp::AttachSession { timeout_ms } => {
            format!("a session resumed with a timeout of {timeout_ms} ms")
        }
        ArchivedOp::CloseSession => "the end of the session".into(),
        ArchivedOp::NewEpoch { leader } => format!("the epoch of {leader}"),
        ArchivedOp::Admit { server, .. } => format!("admission of server {server}"),
        ArchivedOp::Members { text } => format!("membership {:?}", &**text),
        ArchivedOp::MembersSettled => "membership settled".into(),
        ArchivedOp::Identify { address, user } => {
            format!("the client is {:?} at {:?}", &**user, &**address)
        }
        ArchivedOp::Replace => "tree replacement".into(),
    }
}

fn shown_change(change: &ArchivedChange<'_>) -> String {
    match change {
        ArchivedChange::Create {
            path,
            owner,
            parent_creates,
            data,
            ..
        } => {
            let bytes = data.as_ref().map(|d| d.len());
            format!(
                "create {:?} owner 0x{:x} parent's count {} bytes {bytes:?}",
                &**path,
                owner.to_native(),
                parent_creates
            )
        }
        ArchivedChange::Delete { path, .. } => format!("delete {:?}", &**path),
        ArchivedChange::SetData { path, version, .. } => {
            format!("set {:?} to version {version}", &**path)
        }
        ArchivedChange::SetAcl { path, aversion, .. } => {
            format!("set the ACL of {:?} to aversion {aversion}", &**path)
        }
        ArchivedChange::Check => "check".into(),
        ArchivedChange::DeleteTree { path, .. } => format!("delete {:?} and all below it", &**path),
        ArchivedChange::CreateSkipped { path } => format!("leave {:?} as it is", &**path),
        ArchivedChange::DeleteSkipped => "delete nothing".into(),
    }
}
