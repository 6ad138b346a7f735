//! Inserts into replicated ClickHouse tables with two replicas. An insert is nine requests, and
//! each request is one operation. A connection has as many tables as it may have requests in
//! flight, and each table has one request in flight at a time.
//!
//! A table has a single writer, so every response is known in advance: created paths, sequence
//! numbers, versions, data, the child list of the log, and the one watch event per insert.

use super::table::{KEPT, TablePaths};
use super::{ConnectionHandle, Ledger, Workload};
use crate::acl::default_acl;
use crate::content::{Content, SizeDistribution};
use crate::operation::{OpTiming, Reply};
use crate::stats::{Op, Violation, ViolationKind};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode::{
    self, EphemeralSequential, Persistent, PersistentSequential,
};
use falconer_wire::jute::JuteReader;
use falconer_wire::record::event;
use falconer_wire::request::{CreateRequest, MultiOps, Request, opcode};
use falconer_wire::response::{Response, WatchEvent};
use std::collections::VecDeque;
use std::ops::Range;

/// The requests of an insert, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum InsertStep {
    AllocateBlock,
    Commit,
    ListLog,
    GetEntry,
    Enqueue,
    CheckPart,
    FetchPart,
    Dequeue,
    CleanUp,
}

impl InsertStep {
    fn next(self) -> Option<InsertStep> {
        use InsertStep::*;
        [
            Commit, ListLog, GetEntry, Enqueue, CheckPart, FetchPart, Dequeue, CleanUp,
        ]
        .get(self as usize)
        .copied()
    }

    /// Returns the operation type and the opcode.
    fn kind(self) -> (Op, i32) {
        match self {
            InsertStep::ListLog => (Op::List, opcode::GET_CHILDREN),
            InsertStep::GetEntry => (Op::Get, opcode::GET_DATA),
            InsertStep::CheckPart => (Op::Exists, opcode::EXISTS),
            InsertStep::Dequeue => (Op::Delete, opcode::DELETE),
            _ => (Op::Multi, opcode::MULTI),
        }
    }
}

struct Table {
    number: u32,
    paths: TablePaths,
    /// The number of the insert in progress. Those below [`KEPT`] are created before the run.
    insert: u32,
    step: InsertStep,
    /// The paths that the multi in flight must create, in order.
    created: Vec<String>,
    awaits_event: bool,
}

fn create<'a>(path: String, data: &'a [u8], mode: CreateMode) -> Request<'a> {
    Request::Create(CreateRequest {
        path: path.into(),
        data: Some(data),
        acl: default_acl(),
        mode,
    })
}

fn delete(path: String) -> Request<'static> {
    Request::Delete {
        path: path.into(),
        version: -1,
    }
}

impl Table {
    /// Returns the path of this insert's child in a directory that started empty.
    fn sequential(&self, prefix: &str) -> String {
        format!("{prefix}{:010}", self.insert - KEPT)
    }

    fn queue_prefix(&self) -> String {
        self.paths.node("replicas/r2/queue/queue-")
    }

    /// Returns the operations of the next request, and notes the paths that it creates.
    fn operations<'a>(&mut self, entry: &'a [u8]) -> Vec<Request<'a>> {
        let paths = &self.paths;
        let insert = self.insert;
        let (operations, created) = match self.step {
            InsertStep::AllocateBlock => {
                let block = paths.block(insert);
                let prefix = paths.block_number_prefix();
                let created = vec![block.clone(), self.sequential(&prefix)];
                (
                    vec![
                        create(block.clone(), b"", Persistent),
                        delete(block),
                        create(prefix, b"", EphemeralSequential),
                    ],
                    created,
                )
            }
            InsertStep::Commit => {
                let [logged, block, part, _] = paths.kept_nodes(insert);
                let operations = vec![
                    create(paths.node("log/log-"), entry, PersistentSequential),
                    delete(self.sequential(&paths.block_number_prefix())),
                    create(block.clone(), b"", Persistent),
                    create(part.clone(), b"", Persistent),
                ];
                (operations, vec![logged, block, part])
            }
            InsertStep::ListLog => (
                vec![Request::GetChildren {
                    path: paths.node("log").into(),
                    watch: true,
                }],
                vec![],
            ),
            InsertStep::GetEntry => (
                vec![Request::GetData {
                    path: paths.entry(insert).into(),
                    watch: false,
                }],
                vec![],
            ),
            InsertStep::Enqueue => {
                let path = paths.node("replicas/r2/log_pointer").into();
                let data = Some(&entry[..entry.len().min(12)]);
                let set = Request::SetData {
                    path,
                    data,
                    version: (insert - KEPT) as i32,
                };
                (
                    vec![
                        create(self.queue_prefix(), entry, PersistentSequential),
                        set,
                    ],
                    vec![self.sequential(&self.queue_prefix())],
                )
            }
            InsertStep::CheckPart => (
                vec![Request::Exists {
                    path: paths.part("r1", insert).into(),
                    watch: false,
                }],
                vec![],
            ),
            InsertStep::FetchPart => (
                vec![create(paths.part("r2", insert), b"", Persistent)],
                vec![paths.part("r2", insert)],
            ),
            InsertStep::Dequeue => (vec![delete(self.sequential(&self.queue_prefix()))], vec![]),
            InsertStep::CleanUp => (paths.kept_nodes(insert - KEPT).map(delete).into(), vec![]),
        };
        self.created = created;
        operations
    }

    fn violation(&self, kind: ViolationKind, text: impl std::fmt::Display) -> Violation {
        Violation::new(
            kind,
            format!(
                "table {}, insert {}, {:?}: {text}",
                self.number, self.insert, self.step
            ),
        )
    }

    fn check(
        &self,
        handle: &mut ConnectionHandle<'_, u32>,
        reply: &Reply<'_, u32>,
        content: &Content,
    ) -> Result<(), Violation> {
        let mut failed =
            |code| handle.bad_code(&format!("table {}, {:?}", self.number, self.step), code);
        if reply.err != Code::OK {
            return Err(failed(reply.err));
        }
        let response = Response::decode(self.step.kind().1, &mut JuteReader::new(reply.body));
        match response.map_err(|malformed| self.violation(ViolationKind::Malformed, malformed))? {
            Response::Multi(results) => {
                if let Some(code) = results
                    .iter()
                    .filter_map(|op| op.result.as_ref().err())
                    .find(|code| **code != Code::OK)
                {
                    return Err(failed(*code));
                }
                let paths = results.iter().filter_map(|op| {
                    if let Ok(Response::Path(path)) = &op.result {
                        Some(&**path)
                    } else {
                        None
                    }
                });
                if !paths.clone().eq(&self.created) {
                    let text = format!(
                        "created {:?}, expected {:?}",
                        paths.collect::<Vec<_>>(),
                        self.created
                    );
                    return Err(self.violation(ViolationKind::Path, text));
                }
            }
            Response::Names(names) if !self.is_log(names.iter()) => {
                return Err(self.violation(
                    ViolationKind::List,
                    format_args!("expected the last {} entries", KEPT + 1),
                ));
            }
            Response::Data(data, _)
                if !content.matches(self.number, self.insert as i32, data.unwrap_or_default()) =>
            {
                return Err(self.violation(
                    ViolationKind::Data,
                    "the entry has other data than was written",
                ));
            }
            _ => {}
        }
        if self.step == InsertStep::CleanUp && self.awaits_event {
            Err(self.violation(
                ViolationKind::LostEvent,
                "no watch event for the log preceded the response",
            ))
        } else {
            Ok(())
        }
    }

    /// Whether `names` are those of the kept entries and the new one, in any order.
    fn is_log(&self, names: impl Iterator<Item = impl AsRef<str>>) -> bool {
        let mut is_listed = [false; KEPT as usize + 1];
        for name in names {
            let number = name
                .as_ref()
                .strip_prefix("log-")
                .and_then(|digits| digits.parse().ok());
            match number
                .and_then(|number| is_listed.get_mut(self.insert.checked_sub(number)? as usize))
            {
                Some(listed @ false) => *listed = true,
                _ => return false,
            }
        }
        !is_listed.contains(&false)
    }
}

/// The insert workload of one worker. The context of a request is the index of its table.
pub(crate) struct Insert {
    tables: Vec<Table>,
    /// By connection, its tables that have no request in flight.
    idle: Vec<VecDeque<u32>>,
    content: Content,
    entry: Vec<u8>,
}

impl Insert {
    /// `connections` are the numbers of this worker's connections.
    pub(crate) fn new(
        root: &str,
        sizes: SizeDistribution,
        connections: Range<u32>,
        tables_each: u32,
    ) -> Insert {
        let table = |number| Table {
            number,
            paths: TablePaths::new(root, number),
            insert: KEPT,
            step: InsertStep::AllocateBlock,
            created: Vec::new(),
            awaits_event: false,
        };
        Insert {
            tables: (connections.start * tables_each..connections.end * tables_each)
                .map(table)
                .collect(),
            idle: (0..connections.len() as u32)
                .map(|index| (index * tables_each..(index + 1) * tables_each).collect())
                .collect(),
            content: Content::new(sizes),
            entry: Vec::new(),
        }
    }
}

impl Workload for Insert {
    type Sent = u32;

    fn issue(&mut self, handle: &mut ConnectionHandle<'_, u32>, timing: OpTiming) -> bool {
        // A table with a violation is not used again, because its state is unknown.
        let Some(index) = self.idle[handle.index].pop_front() else {
            return false;
        };
        let table = &mut self.tables[index as usize];
        self.content
            .write(table.number, table.insert as i32, &mut self.entry);
        let operations = table.operations(&self.entry);
        if table.step.kind().0 == Op::Multi {
            let encoded = MultiOps::encode_ops(&operations);
            handle.send(
                &Request::Multi(
                    MultiOps::from_encoded(&encoded).expect("the operations are writes"),
                ),
                index,
                timing,
            );
        } else {
            handle.send(&operations[0], index, timing);
        }
        true
    }

    fn reply(&mut self, handle: &mut ConnectionHandle<'_, u32>, reply: &Reply<'_, u32>) {
        let table = &mut self.tables[reply.context as usize];
        if let Err(violation) = table.check(handle, reply, &self.content) {
            return handle.failed(violation);
        }
        handle.done(table.step.kind().0, reply.timing);
        table.awaits_event |= table.step == InsertStep::ListLog;
        if let Some(step) = table.step.next() {
            table.step = step;
        } else {
            table.step = InsertStep::AllocateBlock;
            table.insert += 1;
        }
        self.idle[handle.index].push_back(reply.context);
    }

    fn event(&mut self, handle: &mut ConnectionHandle<'_, u32>, watched: &WatchEvent<'_>) {
        let index = TablePaths::number_of_log(&watched.path)
            .and_then(|number| number.checked_sub(self.tables[0].number));
        match index.and_then(|index| self.tables.get_mut(index as usize)) {
            Some(table)
                if table.awaits_event
                    && table.step == InsertStep::CleanUp
                    && watched.kind == event::NODE_CHILDREN_CHANGED =>
            {
                table.awaits_event = false;
            }
            _ => handle.meter.violation(Violation::new(
                ViolationKind::DuplicateEvent,
                format!("unexpected watch event for {}", watched.path),
            )),
        }
    }

    fn ledger(self) -> Ledger {
        let mut ledger = Ledger::default();
        for table in &self.tables {
            let past = |step| i64::from(table.step > step);
            let committed = i64::from(KEPT) + past(InsertStep::Commit);
            let fetched = i64::from(KEPT) + past(InsertStep::FetchPart);
            let queued = past(InsertStep::Enqueue) - past(InsertStep::Dequeue);
            let names = [
                "log",
                "blocks",
                "replicas/r1/parts",
                "replicas/r2/parts",
                "replicas/r2/queue",
            ];
            for (name, count) in names
                .into_iter()
                .zip([committed, committed, committed, fetched, queued])
            {
                ledger
                    .children
                    .insert(table.paths.node(name), (count, count));
            }
        }
        ledger
    }
}
