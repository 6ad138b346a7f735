//! Writes of the reference model, with checks in ZooKeeper's order. Outcomes are exact, including
//! every `Stat` field.

use super::access::{self, permits};
use super::{
    AclList, CONTAINER, Model, ModelMembership, ModelNodeVersion, ModelRequestContext, TTL_MARK,
    TTL_MS_MAX, WatchTriggerKind, old_tree, parent,
};
use crate::request::{ReconfigSpec, SimRequest, write_multi_header};
use crate::server_list::MOVED_PORT;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::opcode as extension;
use falconer_wire::feed::FeedChangeKind;
use falconer_wire::jute::{write_buffer, write_i32, write_string};
use falconer_wire::record::Stat;
use falconer_wire::request::opcode;
use std::collections::BTreeMap;
use std::rc::Rc;

const CONFIG: &str = "/zookeeper/config";

/// An applied change, with the `Stat` right after it.
#[derive(Clone, Debug)]
pub(crate) enum ModelChange {
    Create {
        path: Rc<str>,
        data: Option<Rc<[u8]>>,
        acl: AclList,
        owner: i64,
        parent_creates: u32,
        with_stat: bool,
        stat: Stat,
    },
    Delete {
        path: Rc<str>,
    },
    /// A recursive delete.
    DeleteTree {
        path: Rc<str>,
    },
    /// A create whose node already exists.
    CreateSkipped {
        path: Rc<str>,
    },
    DeleteSkipped,
    SetData {
        path: Rc<str>,
        data: Option<Rc<[u8]>>,
        stat: Stat,
    },
    SetAcl {
        path: Rc<str>,
        acl: AclList,
        stat: Stat,
    },
    /// A membership change.
    Members {
        data: Option<Rc<[u8]>>,
        stat: Stat,
    },
    Check,
    /// A tree replacement.
    Replaced,
}

/// The result of a write.
#[derive(Clone, Debug)]
pub(crate) enum ModelOutcome {
    Error(Code),
    /// One code per operation of a multi that failed.
    MultiError(Vec<Code>),
    One(ModelChange),
    Multi(Vec<ModelChange>),
}

impl ModelOutcome {
    /// Returns the response's error code and body.
    pub(crate) fn reply(&self) -> (Code, Vec<u8>) {
        let mut body = Vec::new();
        match self {
            ModelOutcome::Error(code) => return (*code, body),
            ModelOutcome::MultiError(codes) => {
                for code in codes {
                    write_multi_header(&mut body, -1, false, code.0);
                    write_i32(&mut body, code.0);
                }
                write_multi_header(&mut body, -1, true, -1);
            }
            ModelOutcome::One(change) => change.record(&mut body),
            ModelOutcome::Multi(changes) => {
                for change in changes {
                    write_multi_header(&mut body, change.kind(), false, 0);
                    change.record(&mut body);
                }
                write_multi_header(&mut body, -1, true, -1);
            }
        }
        (Code::OK, body)
    }
}

impl ModelChange {
    fn record(&self, out: &mut Vec<u8>) {
        match self {
            ModelChange::Create {
                path,
                with_stat,
                stat,
                ..
            } => {
                write_string(out, path);
                if *with_stat {
                    stat.encode(out);
                }
            }
            ModelChange::SetData { stat, .. } | ModelChange::SetAcl { stat, .. } => {
                stat.encode(out)
            }
            ModelChange::CreateSkipped { path } => write_string(out, path),
            ModelChange::Members { data, stat } => {
                write_buffer(out, data.as_deref());
                stat.encode(out);
            }
            ModelChange::Delete { .. }
            | ModelChange::DeleteTree { .. }
            | ModelChange::DeleteSkipped
            | ModelChange::Check
            | ModelChange::Replaced => {}
        }
    }

    /// Returns the opcode of its result in a multi.
    fn kind(&self) -> i32 {
        match self {
            ModelChange::Create {
                with_stat: false, ..
            }
            | ModelChange::CreateSkipped { .. } => opcode::CREATE,
            ModelChange::Create { .. } => opcode::CREATE2,
            ModelChange::Delete { .. }
            | ModelChange::DeleteTree { .. }
            | ModelChange::DeleteSkipped => opcode::DELETE,
            ModelChange::SetData { .. } => opcode::SET_DATA,
            ModelChange::SetAcl { .. } => opcode::SET_ACL,
            ModelChange::Check => opcode::CHECK,
            ModelChange::Members { .. } | ModelChange::Replaced => unreachable!("not in a multi"),
        }
    }
}

/// Checks the expected version and returns the next one. Skips -1, which means "any" in requests.
fn next(current: i32, expected: i32) -> Result<i32, Code> {
    if expected != -1 && expected != current {
        return Err(Code::BAD_VERSION);
    }
    let next = current.wrapping_add(1);
    Ok(if next == -1 { 0 } else { next })
}

/// Validates a path like ZooKeeper's `PathUtils.validatePath`.
fn valid(path: &str) -> bool {
    let bad = |c: char| matches!(c as u32, 0..=0x1f | 0x7f..=0x9f | 0xd800..=0xf8ff | 0xfff0..=0xffff | 0x10000..);
    path == "/"
        || (path.starts_with('/')
            && !path[1..]
                .split('/')
                .any(|part| ["", ".", ".."].contains(&part))
            && !path.chars().any(bad))
}

fn parent_or_bad(path: &str) -> Result<&str, Code> {
    match path.rfind('/') {
        Some(at) if !path.contains('\0') => Ok(if at == 0 { "/" } else { &path[..at] }),
        _ => Err(Code::BAD_ARGUMENTS),
    }
}

impl Model {
    /// Executes a write of an open session.
    pub(crate) fn execute(
        &mut self,
        requester: ModelRequestContext<'_>,
        ask: &SimRequest,
    ) -> ModelOutcome {
        match ask {
            SimRequest::Multi(requests) => self.multi(requester, requests),
            ask => self
                .one(requester, ask, false)
                .map_or_else(ModelOutcome::Error, ModelOutcome::One),
        }
    }

    /// Returns the expected response to a reconfig. If the membership has changed, it must be the
    /// requested one: its record directly precedes the response. Only the servers know whether the
    /// new voters have caught up, so their error is passed as `refused`.
    pub(crate) fn reconfigured(
        &self,
        requester: ModelRequestContext<'_>,
        intent: &ReconfigSpec,
        refused: Option<Code>,
    ) -> ModelOutcome {
        let before = if refused.is_some() {
            &self.lists[1]
        } else {
            &self.lists[0]
        };
        match self.listed_after(requester, intent, before, refused) {
            Ok(listed) if refused.is_none() && listed == self.lists[1].servers => {
                let config = self.now(CONFIG).expect("a system node always exists");
                ModelOutcome::One(ModelChange::Members {
                    data: config.data.clone(),
                    stat: config.stat,
                })
            }
            // The request is valid, but the servers have not applied it.
            Ok(_) => ModelOutcome::Error(Code::OK),
            Err(refused) => ModelOutcome::Error(refused),
        }
    }

    fn listed_after(
        &self,
        requester: ModelRequestContext<'_>,
        intent: &ReconfigSpec,
        before: &ModelMembership,
        refused: Option<Code>,
    ) -> Result<BTreeMap<u16, bool>, Code> {
        if !self.reconfigures {
            return Err(Code::RECONFIG_DISABLED);
        }
        let config = self.now(CONFIG).expect("a system node always exists");
        if intent.version != -1 && intent.version != before.version {
            return Err(Code::BAD_VERSION);
        }
        let mut listed = if intent.all {
            BTreeMap::new()
        } else {
            before.servers.clone()
        };
        listed.retain(|server, _| !intent.leaving.contains(server));
        listed.extend(intent.joining.iter().copied());
        if listed.values().all(|observer| *observer)
            || listed.contains_key(&ReconfigSpec::MALFORMED)
        {
            return Err(Code::BAD_ARGUMENTS);
        }
        if refused == Some(Code::NEW_CONFIG_NO_QUORUM) {
            return Err(Code::NEW_CONFIG_NO_QUORUM);
        }
        if permits(&config.acl, requester.ids, access::WRITE) {
            Ok(listed)
        } else {
            Err(Code::NO_AUTH)
        }
    }

    /// Sets the membership and returns its text.
    pub fn list(&mut self, listed: BTreeMap<u16, bool>) -> Rc<str> {
        let line = |(server, observer): (&u16, &bool)| match ReconfigSpec::line(*server, *observer)
            + "\n"
        {
            line if self.moved.contains(server) => {
                line.replacen(":1:", &format!(":{MOVED_PORT}:"), 1)
            }
            line => line,
        };
        let lines: String = listed.iter().map(line).collect();
        let text: Rc<str> = format!("{lines}version={:x}", self.zxid).into();
        let mut node = self
            .now(CONFIG)
            .expect("a system node always exists")
            .clone();
        node.data = Some(text.as_bytes().into());
        node.stat.version = -1;
        node.stat.data_length = text.len() as i32;
        node.stat.mzxid = self.zxid.into();
        node.stat.mtime = self.time_ms;
        self.put(&CONFIG.into(), Some(node));
        self.count_set(CONFIG);
        self.notice(WatchTriggerKind::Changed, &CONFIG.into());
        self.lists.swap(0, 1);
        self.lists[1] = ModelMembership {
            servers: listed,
            version: self.zxid.into(),
        };
        text
    }

    /// Deletes a container or TTL node on behalf of the server.
    pub fn reap(&mut self, path: &str) {
        self.remove(&path.into());
    }

    fn multi(
        &mut self,
        requester: ModelRequestContext<'_>,
        requests: &[SimRequest],
    ) -> ModelOutcome {
        let mut changes = Vec::new();
        for (at, ask) in requests.iter().enumerate() {
            match self.one(requester, ask, true) {
                Ok(change) => changes.push(change),
                Err(refused) => {
                    self.roll_back();
                    let mut codes = vec![Code::RUNTIME_INCONSISTENCY; requests.len()];
                    codes[..at].fill(Code::OK);
                    codes[at] = refused;
                    return ModelOutcome::MultiError(codes);
                }
            }
        }
        ModelOutcome::Multi(changes)
    }

    fn one(
        &mut self,
        requester: ModelRequestContext<'_>,
        ask: &SimRequest,
        in_multi: bool,
    ) -> Result<ModelChange, Code> {
        match ask {
            SimRequest::Create {
                op: extension::CREATE_IF_NOT_EXISTS,
                path,
                mode,
                ..
            } => {
                if let Some(skipped) = self.skip_create(requester, path, *mode)? {
                    Ok(skipped)
                } else {
                    self.create(requester, opcode::CREATE, ask)
                }
            }
            SimRequest::Create { op, mode, .. } => {
                // Inside a multi, the create mode decides whether the operation is createContainer
                // or createTTL.
                let op = match (*op, *mode) {
                    (op, _) if !in_multi => op,
                    (_, CreateMode::Container) => opcode::CREATE_CONTAINER,
                    (opcode::CREATE_TTL, mode) if !mode.has_ttl() => opcode::CREATE,
                    (op, _) => op,
                };
                self.create(requester, op, ask)
            }
            SimRequest::Delete { path, version } => self.delete(requester, path, *version),
            SimRequest::TryRemove { path, version } => match self.delete(requester, path, *version)
            {
                Err(Code::NO_NODE | Code::BAD_VERSION | Code::NOT_EMPTY) => {
                    Ok(ModelChange::DeleteSkipped)
                }
                other => other,
            },
            SimRequest::RemoveRecursive { path, nodes_max } => {
                match self.delete_tree(requester, path, *nodes_max as u32) {
                    Err(Code::NO_NODE) => Ok(ModelChange::DeleteSkipped),
                    other => other,
                }
            }
            SimRequest::SetData {
                path,
                data,
                version,
            } => {
                let mut node = self.existing(requester, path, access::WRITE)?;
                if self.in_ensemble && path == CONFIG {
                    return Err(Code::BAD_ARGUMENTS);
                }
                self.check_quota(
                    path,
                    0,
                    data.as_ref().map_or(0, Vec::len) as i64 - i64::from(node.stat.data_length),
                )?;
                node.stat.version = next(node.stat.version, *version)?;
                node.data = data.as_deref().map(Rc::from);
                node.stat.data_length = data.as_ref().map_or(0, Vec::len) as i32;
                node.stat.mzxid = self.zxid.into();
                node.stat.mtime = self.time_ms;
                let path = Rc::<str>::from(path.as_str());
                let data = node.data.clone();
                self.put(&path, Some(node));
                self.count_set(&path);
                let stat = self.now(&path).expect("just put").stat;
                self.notice(WatchTriggerKind::Changed, &path);
                Ok(ModelChange::SetData { path, data, stat })
            }
            SimRequest::SetAcl { path, acl, version } => {
                if !valid(path) {
                    return Err(Code::BAD_ARGUMENTS);
                }
                let acl = self.shared(access::stored(acl, requester.ids)?);
                let mut node = self.existing(requester, path, access::ADMIN)?;
                check_not_reserved(requester, path)?;
                node.stat.aversion = next(node.stat.aversion, *version)?;
                let previous_acl = std::mem::replace(&mut node.acl, acl.clone());
                let path = Rc::<str>::from(path.as_str());
                let stat = node.stat;
                self.put(&path, Some(node));
                self.record_change(FeedChangeKind::AclChanged, &path, Some(previous_acl));
                Ok(ModelChange::SetAcl { path, acl, stat })
            }
            SimRequest::Check { path, version } => {
                let node = self.existing(requester, path, access::READ)?;
                next(node.stat.version, *version).map(|_| ModelChange::Check)
            }
            SimRequest::Replace if !access::is_super(requester.ids) => Err(Code::NO_AUTH),
            SimRequest::Replace
                if self.staged_snapshot(requester.session) != old_tree::records() =>
            {
                Err(Code::BAD_ARGUMENTS)
            }
            SimRequest::Replace => {
                self.replace();
                Ok(ModelChange::Replaced)
            }
            other => unreachable!("{other:?} changes nothing"),
        }
    }

    fn shared(&self, acl: Vec<falconer_wire::record::Acl>) -> AclList {
        if acl[..] == self.open[..] {
            self.open.clone()
        } else {
            acl.into()
        }
    }

    fn existing(
        &self,
        requester: ModelRequestContext<'_>,
        path: &str,
        need: i32,
    ) -> Result<ModelNodeVersion, Code> {
        if !valid(path) {
            return Err(Code::BAD_ARGUMENTS);
        }
        let node = self.now(path).ok_or(Code::NO_NODE)?;
        if permits(&node.acl, requester.ids, need) {
            Ok(node.clone())
        } else {
            Err(Code::NO_AUTH)
        }
    }

    fn create(
        &mut self,
        requester: ModelRequestContext<'_>,
        op: i32,
        ask: &SimRequest,
    ) -> Result<ModelChange, Code> {
        let SimRequest::Create {
            path,
            data,
            acl,
            mode,
            ttl_ms,
            ..
        } = ask
        else {
            unreachable!("checked by the caller")
        };
        let owner = owner(requester.session, op, *mode, *ttl_ms)?;
        let above = parent_or_bad(path)?;
        let acl = self.shared(access::stored(acl, requester.ids)?);
        let parent = self.now(above).ok_or(Code::NO_NODE)?;
        if !permits(&parent.acl, requester.ids, access::CREATE) {
            return Err(Code::NO_AUTH);
        }
        let path: Rc<str> = if mode.is_sequential() {
            format!("{path}{:010}", parent.creates as i32).into()
        } else {
            path.as_str().into()
        };
        if !valid(&path) {
            return Err(Code::BAD_ARGUMENTS);
        }
        check_not_reserved(requester, &path)?;
        if self.now(&path).is_some() {
            return Err(Code::NODE_EXISTS);
        }
        if parent.stat.ephemeral_owner != 0 {
            return Err(Code::NO_CHILDREN_FOR_EPHEMERALS);
        }
        self.check_quota(&path, 1, data.as_ref().map_or(0, Vec::len) as i64)?;
        let parent_creates = parent.creates + 1;
        let zxid = self.zxid.into();
        let stat = Stat {
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime: self.time_ms,
            mtime: self.time_ms,
            ephemeral_owner: if is_session(owner) { owner } else { 0 },
            data_length: data.as_ref().map_or(0, Vec::len) as i32,
            ..Stat::default()
        };
        let data: Option<Rc<[u8]>> = data.as_deref().map(Rc::from);
        self.child(&path, true);
        self.put(
            &path,
            Some(ModelNodeVersion {
                data: data.clone(),
                acl: acl.clone(),
                owner,
                creates: 0,
                stat,
            }),
        );
        if is_session(owner) {
            self.owned(owner, &path, true);
        }
        self.notice(WatchTriggerKind::Created, &path);
        Ok(ModelChange::Create {
            path,
            data,
            acl,
            owner,
            parent_creates,
            with_stat: op != opcode::CREATE,
            stat,
        })
    }

    /// Handles createIfNotExists: returns `Some` if the node exists. Sequential modes are rejected.
    fn skip_create(
        &self,
        requester: ModelRequestContext<'_>,
        path: &str,
        mode: CreateMode,
    ) -> Result<Option<ModelChange>, Code> {
        if !matches!(mode, CreateMode::Persistent | CreateMode::Ephemeral) {
            return Err(Code::BAD_ARGUMENTS);
        }
        let parent = self.now(parent_or_bad(path)?).ok_or(Code::NO_NODE)?;
        if !permits(&parent.acl, requester.ids, access::CREATE) {
            return Err(Code::NO_AUTH);
        }
        Ok(self
            .now(path)
            .map(|_| ModelChange::CreateSkipped { path: path.into() }))
    }

    fn delete(
        &mut self,
        requester: ModelRequestContext<'_>,
        path: &str,
        version: i32,
    ) -> Result<ModelChange, Code> {
        let node = self.deletable(requester, path)?;
        next(node.stat.version, version)?;
        if node.stat.num_children > 0 {
            return Err(Code::NOT_EMPTY);
        }
        debug_assert!(parent(path).is_some());
        let path: Rc<str> = path.into();
        self.remove(&path);
        Ok(ModelChange::Delete { path })
    }

    /// Returns the node if the client may delete it, ignoring its version and children.
    fn deletable(
        &self,
        requester: ModelRequestContext<'_>,
        path: &str,
    ) -> Result<&ModelNodeVersion, Code> {
        let above = parent_or_bad(path)?;
        if ["/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"].contains(&path) {
            return Err(Code::BAD_ARGUMENTS);
        }
        let above = self.now(above).ok_or(Code::NO_NODE)?;
        if !permits(&above.acl, requester.ids, access::DELETE) {
            return Err(Code::NO_AUTH);
        }
        check_not_reserved(requester, path)?;
        self.now(path).ok_or(Code::NO_NODE)
    }

    fn delete_tree(
        &mut self,
        requester: ModelRequestContext<'_>,
        path: &str,
        nodes_max: u32,
    ) -> Result<ModelChange, Code> {
        self.deletable(requester, path)?;
        let mut removed = Vec::new();
        self.gather(path, &mut removed);
        if removed.len() > (nodes_max as usize).max(1) {
            return Err(Code::NOT_EMPTY);
        }
        let node = |path: &Rc<str>| self.now(path).expect("a collected node exists");
        if removed
            .iter()
            .map(node)
            .any(|v| v.stat.num_children > 0 && !permits(&v.acl, requester.ids, access::DELETE))
        {
            return Err(Code::NO_AUTH);
        }
        for path in &removed {
            self.remove(path);
        }
        Ok(ModelChange::DeleteTree { path: path.into() })
    }

    /// Collects a subtree, children first and sorted by name. Recursion is safe because the
    /// simulator's trees are shallow.
    fn gather(&self, path: &str, out: &mut Vec<Rc<str>>) {
        for name in self.children(path) {
            self.gather(&format!("{path}/{name}"), out);
        }
        out.push(path.into());
    }
}

fn is_session(owner: i64) -> bool {
    owner != 0 && owner != CONTAINER && owner & !TTL_MS_MAX != TTL_MARK
}

/// Returns the owner field for a create, or BADARGUMENTS. TTL nodes are enabled in the simulator.
fn owner(session: i64, op: i32, mode: CreateMode, ttl_ms: i64) -> Result<i64, Code> {
    if mode.has_ttl() != (op == opcode::CREATE_TTL)
        || (mode.has_ttl() && !(1..=TTL_MS_MAX).contains(&ttl_ms))
    {
        return Err(Code::BAD_ARGUMENTS);
    }
    match mode {
        CreateMode::Unknown(_) => Err(Code::BAD_ARGUMENTS),
        _ if op == opcode::CREATE_CONTAINER => Ok(CONTAINER),
        CreateMode::Ephemeral | CreateMode::EphemeralSequential => Ok(session),
        CreateMode::Ttl | CreateMode::TtlSequential => Ok(TTL_MARK | ttl_ms),
        _ => Ok(0),
    }
}

/// Only an operator may touch the nodes that stage a restore.
fn check_not_reserved(requester: ModelRequestContext<'_>, path: &str) -> Result<(), Code> {
    let is_reserved = path == "/zookeeper/restore" || path.starts_with("/zookeeper/restore/");
    if is_reserved && !access::is_super(requester.ids) {
        return Err(Code::NO_AUTH);
    }
    Ok(())
}
