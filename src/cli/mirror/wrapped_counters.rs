//! Finds the sequence counters that have passed 2^31, which a `Stat` cannot show.
//!
//! `cversion` counts creations and deletions in 32 bits, so it gives a counter only modulo 2^31.
//! The operator's value comes first. Otherwise the server is asked, with a transaction that always
//! fails. Only if it cannot tell do the names of the children decide.

use super::endpoint::MirrorEndpoint;
use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::path::{self, child};
use crate::subtree::transfer::sequence::{parent, sequence_number, unwrapped_counter};
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::record::Stat;
use falconer_wire::request::{CreateRequest, MultiOps, OPEN_ACL, Request};
use std::collections::{BTreeMap, HashMap};

pub(super) const WRAP: u64 = 1 << 31;
/// The server is asked about up to this many wraps. A counter that has made the last cannot be
/// copied, but the operator must learn of it.
const WRAPS_MAX: u64 = 2;
/// The server is asked about every counter that appears to be this large.
const LARGE: u32 = 1 << 20;

/// A value of `--counter`.
#[derive(Clone, Debug)]
pub(super) struct GivenCounter {
    pub path: String,
    pub next: u32,
}

impl GivenCounter {
    pub(super) fn parse(text: &str) -> Result<GivenCounter, String> {
        let (node, next) = text.rsplit_once('=').ok_or("expected PATH=NUMBER")?;
        let next = next.parse().ok().filter(|next| *next < u32::MAX);
        Ok(GivenCounter {
            path: path::node_to_read(node)?,
            next: next.ok_or("expected a number from 0 to 4294967294 after the `=`")?,
        })
    }
}

/// By parent, the highest number that ends the name of a child.
#[derive(Default)]
pub(super) struct HighestNumbers(HashMap<Box<str>, u64>);

impl HighestNumbers {
    pub(super) fn note(&mut self, path: &str) {
        let (Some(parent), Some(number)) = (parent(path), sequence_number(path)) else {
            return;
        };
        let highest = self.0.entry(parent.into()).or_default();
        *highest = number.max(*highest);
    }
}

/// A node as a server has reported it.
pub(super) struct CountingNode<'n> {
    pub path: &'n str,
    pub stat: &'n Stat,
    /// The counter that follows from the `Stat`.
    pub visible: u32,
}

/// Returns the counters of the nodes whose `Stat` shows another one, by path.
pub(super) fn find<'n>(
    server: &mut MirrorEndpoint,
    is_keeper: bool,
    nodes: impl Iterator<Item = CountingNode<'n>>,
    highest: &HighestNumbers,
    given: &[GivenCounter],
) -> Result<BTreeMap<String, u32>, CliError> {
    // ZooKeeper's counter ends at 2^31, and its zxids leap with each election.
    let can_count_further = is_keeper || server.reads_types;
    let may_have_wrapped = |node: &CountingNode<'_>| {
        let has_higher_name = highest
            .0
            .get(node.path)
            .is_some_and(|number| *number >= u64::from(node.visible));
        let has_had_time = node.stat.pzxid.saturating_sub(node.stat.czxid) >= WRAP as i64;
        has_higher_name || node.visible >= LARGE || (can_count_further && has_had_time)
    };
    let is_given = |path: &str| given.iter().any(|counter| counter.path == path);
    let mut open: Vec<CountingNode<'_>> = nodes
        .filter(|node| may_have_wrapped(node) && !is_given(node.path))
        .collect();

    let mut counters = BTreeMap::new();
    let mut forbidden = Vec::new();
    for wraps in 0..=WRAPS_MAX {
        let candidate = |node: &CountingNode<'_>| u64::from(node.visible) + wraps * WRAP;
        let questions: Vec<_> = open
            .iter()
            .map(|node| (node.path, candidate(node)))
            .collect();
        let answers = ask(&mut server.connection, &questions)?;
        for (node, answer) in std::mem::take(&mut open).into_iter().zip(answers) {
            match answer {
                Answer::Yes if wraps == 0 => {}
                Answer::Yes => {
                    counters.insert(node.path.into(), narrow(&node, candidate(&node))?);
                }
                Answer::No => open.push(node),
                Answer::Forbidden => forbidden.push(node),
            }
        }
    }
    if let Some(example) = forbidden.first() {
        stderr_line!(
            "warning: without the create permission, {} cannot be asked whether a sequence \
             counter has passed 2^31, such as that of {}",
            server.name,
            example.path
        );
    }
    // Keeper also counts writes to children in `cversion`, and then confirms no candidate.
    for node in open.iter().chain(&forbidden) {
        let Some(number) = highest.0.get(node.path) else {
            continue;
        };
        let next = unwrapped_counter(node.visible, *number, is_keeper);
        if next != u64::from(node.visible) {
            counters.insert(node.path.into(), narrow_guess(node, *number, next)?);
        }
    }
    counters.extend(
        given
            .iter()
            .map(|counter| (counter.path.clone(), counter.next)),
    );
    Ok(counters)
}

impl CountingNode<'_> {
    /// Returns the value of `--counter` that keeps the visible counter, quoted for a shell.
    fn counter_argument(&self) -> String {
        let path = falconer_wire::shell::quote(self.path);
        format!("{path}={}", self.visible)
    }
}

fn narrow(node: &CountingNode<'_>, next: u64) -> Result<u32, CliError> {
    let path = node.path;
    let fitting = u32::try_from(next).ok().filter(|next| *next < u32::MAX);
    fitting.ok_or_else(|| {
        CliError::Failed(format!(
            "{path} has had {next} children, but a sequence counter ends at 2^32. If no client \
             needs its numbers to continue, pass --counter {}",
            node.counter_argument()
        ))
    })
}

fn narrow_guess(node: &CountingNode<'_>, highest: u64, next: u64) -> Result<u32, CliError> {
    let path = node.path;
    narrow(node, next).map_err(|_| {
        CliError::Failed(format!(
            "the source does not reveal whether {path} has had about {next} children, as one that \
             ends in {highest} suggests. A sequence counter ends at 2^32. If that name is not a \
             sequential one, pass --counter {}",
            node.counter_argument()
        ))
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    Yes,
    No,
    Forbidden,
}

/// Asks for each path and number whether the next sequential child would get that number. Changes
/// nothing: each transaction creates the child, checks its name, and then fails.
pub(super) fn ask(
    server: &mut ClientConnection,
    questions: &[(&str, u64)],
) -> Result<Vec<Answer>, CliError> {
    let mut answers = Vec::with_capacity(questions.len());
    for questions in questions.chunks(WINDOW) {
        let encoded: Vec<_> = questions
            .iter()
            .map(|(path, number)| failing_transaction(path, *number))
            .collect();
        let mut requests = Vec::new();
        for operations in &encoded {
            requests.push(Request::Multi(MultiOps::from_encoded(operations)?));
        }
        for reply in server.call_all(&requests)? {
            // A server may also refuse the request as a whole.
            let failure = match reply.reply().err {
                Code::OK => reply.failed_operation()?,
                code => Some((0, code)),
            };
            answers.push(match failure {
                Some((2, Code::BAD_VERSION)) => Answer::Yes,
                Some((0, Code::NO_AUTH)) => Answer::Forbidden,
                _ => Answer::No,
            });
        }
    }
    Ok(answers)
}

fn failing_transaction(path: &str, number: u64) -> Vec<u8> {
    let prefix = child(path, "falconer-verify-");
    let create = CreateRequest {
        path: prefix.as_str().into(),
        data: None,
        acl: OPEN_ACL,
        mode: CreateMode::PersistentSequential,
    };
    let check = |version| Request::Check {
        path: format!("{prefix}{number:010}").into(),
        version,
    };
    MultiOps::encode_ops(&[Request::Create(create), check(0), check(1)])
}

/// Fails if `--counter` names a node that is not part of the copy.
pub(super) fn check_given(
    given: &[GivenCounter],
    exists: impl Fn(&str) -> bool,
) -> Result<(), CliError> {
    match given.iter().find(|counter| !exists(&counter.path)) {
        Some(GivenCounter { path, .. }) => Err(CliError::Usage(format!(
            "--counter: {path} is not among the copied nodes"
        ))),
        None => Ok(()),
    }
}
