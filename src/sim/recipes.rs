//! Client recipes: lock, election, queue and counter. Each survives lost connections and sessions
//! as a careful client would. The checks use only responses and the final model: one lock holder at
//! a time with increasing tokens, each item taken exactly once, and each increment counted.

use crate::model::Model;
use crate::request::SimRequest;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::jute::JuteReader;
use falconer_wire::random::SimRng;
use falconer_wire::record::Acl;
use falconer_wire::request::opcode;
use std::collections::{BTreeMap, BTreeSet};

const COUNTER: &str = "/counter";
const QUEUE: &str = "/queue";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RecipeKind {
    /// A lock under `path`, held for `keeps` steps.
    Lock {
        path: &'static str,
        keeps: usize,
    },
    Producer,
    Consumer,
    Counter,
}

/// The next step of a recipe.
#[derive(Clone, PartialEq, Eq, Debug)]
enum RecipeStep {
    /// Create the recipe's parent node.
    Prepare,
    /// Lock: join the queue.
    Enter,
    /// Lock: list the queue, which also reveals whether our node was created.
    Look,
    Hold {
        node: String,
        left: usize,
    },
    Leave {
        node: String,
    },
    Produce,
    Choose,
    Take {
        item: String,
    },
    Count,
    Add {
        value: u64,
        version: i32,
    },
}

/// The state of one client in a recipe.
#[derive(Clone, Debug)]
pub struct Recipe {
    client: u64,
    kind: RecipeKind,
    step: RecipeStep,
    requested: bool,
}

/// The results observed by all clients.
#[derive(Default)]
pub struct Recipes {
    /// For each lock and client, the session in which the client believes it holds the lock.
    holders: BTreeMap<(&'static str, u64), i64>,
    /// The highest fencing token of any holder, by lock.
    tokens: BTreeMap<&'static str, u64>,
    produced: BTreeSet<String>,
    taken: BTreeSet<String>,
    maybe_taken: BTreeSet<String>,
    added: u64,
    maybe_added: u64,
    held: u64,
}

fn open() -> Vec<Acl> {
    vec![Acl {
        perms: 31,
        scheme: "world".into(),
        id: "anyone".into(),
    }]
}

fn create(path: String, data: &[u8], mode: CreateMode) -> SimRequest {
    SimRequest::Create {
        op: opcode::CREATE,
        path,
        data: Some(data.to_vec()),
        acl: open(),
        mode,
        ttl_ms: 0,
    }
}

/// The number at the end of a sequential node's name.
fn number(name: &str) -> u64 {
    name[name.len() - 10..].parse().expect("ten digits")
}

fn names(record: &[u8]) -> Vec<String> {
    let mut reader = JuteReader::new(record);
    let count = reader.vector(4).expect("a list").unwrap_or(0);
    (0..count)
        .map(|_| reader.required().expect("a name").into_owned())
        .collect()
}

impl Recipe {
    pub(crate) fn roll(client: u64, rng: &mut SimRng) -> Recipe {
        let kind = match rng.below(6) {
            0 | 1 => RecipeKind::Lock {
                path: "/lock",
                keeps: 1 + rng.below(6),
            },
            2 => RecipeKind::Lock {
                path: "/election",
                keeps: 1000,
            },
            3 => RecipeKind::Producer,
            4 => RecipeKind::Consumer,
            _ => RecipeKind::Counter,
        };
        Recipe {
            client,
            kind,
            step: RecipeStep::Prepare,
            requested: false,
        }
    }

    /// Returns the next request, or `None` while one is in flight.
    pub fn next(&mut self, recipes: &mut Recipes) -> Option<SimRequest> {
        if self.requested {
            return None;
        }
        let request = match &mut self.step {
            RecipeStep::Prepare => create(
                self.under().into(),
                &0u64.to_be_bytes(),
                CreateMode::Persistent,
            ),
            RecipeStep::Enter => create(
                format!("{}/{}-", self.under(), self.client),
                &[],
                CreateMode::EphemeralSequential,
            ),
            RecipeStep::Look | RecipeStep::Choose => SimRequest::GetChildren {
                path: self.under().into(),
                watch: false,
            },
            RecipeStep::Hold { left, .. } if *left > 0 => {
                *left -= 1;
                return None;
            }
            RecipeStep::Hold { node, .. } => {
                let node = node.clone();
                recipes.leaves(self.under(), self.client);
                self.step = RecipeStep::Leave { node: node.clone() };
                SimRequest::Delete {
                    path: node,
                    version: -1,
                }
            }
            RecipeStep::Leave { node } => SimRequest::Delete {
                path: node.clone(),
                version: -1,
            },
            RecipeStep::Produce => create(
                format!("{QUEUE}/item-"),
                &self.client.to_be_bytes(),
                CreateMode::PersistentSequential,
            ),
            RecipeStep::Take { item } => SimRequest::Delete {
                path: item.clone(),
                version: -1,
            },
            RecipeStep::Count => SimRequest::GetData {
                path: COUNTER.into(),
                watch: false,
            },
            RecipeStep::Add { value, version } => SimRequest::SetData {
                path: COUNTER.into(),
                data: Some((*value + 1).to_be_bytes().to_vec()),
                version: *version,
            },
        };
        self.requested = true;
        Some(request)
    }

    fn under(&self) -> &'static str {
        match self.kind {
            RecipeKind::Lock { path, .. } => path,
            RecipeKind::Producer | RecipeKind::Consumer => QUEUE,
            RecipeKind::Counter => COUNTER,
        }
    }

    /// Handles the response to the last request.
    pub fn heard(
        &mut self,
        session: i64,
        request: &SimRequest,
        (err, record): (Code, &[u8]),
        recipes: &mut Recipes,
        model: &Model,
        rng: &mut SimRng,
    ) {
        let ours = matches!(
            request,
            SimRequest::Create { .. }
                | SimRequest::Delete { .. }
                | SimRequest::SetData { .. }
                | SimRequest::GetData { .. }
                | SimRequest::GetChildren { .. }
        );
        if !self.requested || !ours {
            return;
        }
        self.requested = false;
        // Retry after a full disk, a lagging server or an ended session.
        let again = matches!(
            self.step,
            RecipeStep::Enter
                | RecipeStep::Look
                | RecipeStep::Produce
                | RecipeStep::Choose
                | RecipeStep::Count
        );
        if err == Code::SYSTEM_ERROR || (again && err != Code::OK) {
            return;
        }
        self.step = match std::mem::replace(&mut self.step, RecipeStep::Prepare) {
            RecipeStep::Prepare => self.begins(),
            RecipeStep::Enter => RecipeStep::Look,
            RecipeStep::Look => self.looks(session, &names(record), recipes, model),
            RecipeStep::Leave { .. } => RecipeStep::Enter,
            RecipeStep::Produce => {
                let made = JuteReader::new(record)
                    .required()
                    .expect("the checker has validated the response")
                    .into_owned();
                recipes.produced.insert(made);
                RecipeStep::Produce
            }
            RecipeStep::Choose => chooses(names(record), rng),
            RecipeStep::Take { item } => {
                recipes.took(item, err);
                RecipeStep::Choose
            }
            RecipeStep::Count => reads(record),
            RecipeStep::Add { .. } => {
                recipes.added += u64::from(err == Code::OK);
                RecipeStep::Count
            }
            hold @ RecipeStep::Hold { .. } => hold,
        };
    }

    fn begins(&self) -> RecipeStep {
        match self.kind {
            RecipeKind::Lock { .. } => RecipeStep::Look,
            RecipeKind::Producer => RecipeStep::Produce,
            RecipeKind::Consumer => RecipeStep::Choose,
            RecipeKind::Counter => RecipeStep::Count,
        }
    }

    /// Finds our lock node by the client id. Nodes of our earlier sessions expire by themselves.
    fn looks(
        &self,
        session: i64,
        names: &[String],
        recipes: &mut Recipes,
        model: &Model,
    ) -> RecipeStep {
        let RecipeKind::Lock { path, keeps } = self.kind else {
            unreachable!("only lock recipes reach this step")
        };
        let prefix = format!("{}-", self.client);
        let owned = |name: &&String| {
            name.starts_with(&prefix) && model.owner(&format!("{path}/{name}")) == Some(session)
        };
        let Some(ours) = names.iter().filter(owned).min_by_key(|name| number(name)) else {
            return RecipeStep::Enter;
        };
        if names.iter().any(|name| number(name) < number(ours)) {
            return RecipeStep::Look;
        }
        recipes.enters(path, self.client, session, number(ours), model);
        RecipeStep::Hold {
            node: format!("{path}/{ours}"),
            left: keeps,
        }
    }

    /// Handles a lost connection, which leaves the last request's outcome unknown.
    pub fn unknown(&mut self, recipes: &mut Recipes) {
        if !std::mem::take(&mut self.requested) {
            return;
        }
        match &self.step {
            RecipeStep::Enter | RecipeStep::Leave { .. } => self.step = RecipeStep::Look,
            RecipeStep::Take { item } => {
                recipes.maybe_taken.insert(item.clone());
                self.step = RecipeStep::Choose;
            }
            RecipeStep::Add { .. } => {
                recipes.maybe_added += 1;
                self.step = RecipeStep::Count;
            }
            _ => {}
        }
    }

    /// Handles the end of the session, which releases its lock.
    pub(crate) fn session_lost(&mut self, recipes: &mut Recipes) {
        self.unknown(recipes);
        recipes.leaves(self.under(), self.client);
        self.step = RecipeStep::Prepare;
    }
}

fn chooses(mut items: Vec<String>, rng: &mut SimRng) -> RecipeStep {
    items.sort_by_key(|name| number(name));
    items.truncate(3);
    if items.is_empty() {
        RecipeStep::Choose
    } else {
        RecipeStep::Take {
            item: format!("{QUEUE}/{}", rng.pick(&items)),
        }
    }
}

fn reads(record: &[u8]) -> RecipeStep {
    let mut reader = JuteReader::new(record);
    let data = reader
        .buffer()
        .ok()
        .flatten()
        .and_then(|data| data.try_into().ok());
    let stat = reader.rest();
    // czxid, mzxid, ctime and mtime come before the version.
    let version = stat
        .get(32..36)
        .and_then(|bytes| bytes.try_into().ok())
        .map(i32::from_be_bytes);
    match (data.map(u64::from_be_bytes), version) {
        (Some(value), Some(version)) => RecipeStep::Add { value, version },
        _ => panic!("X3: the counter is {record:?}"),
    }
}

impl Recipes {
    /// Checks that a client that acquires a lock is its only holder (X1).
    fn enters(&mut self, path: &'static str, client: u64, session: i64, token: u64, model: &Model) {
        let other = self
            .holders
            .iter()
            .find(|((at, who), held)| *at == path && *who != client && model.is_open(**held));
        assert!(
            other.is_none(),
            "X1: client {client} holds {path} with token {token}, and so does {other:?}"
        );
        let last = self.tokens.insert(path, token);
        assert!(
            last.is_none_or(|last| last <= token),
            "X1: client {client} holds {path} with token {token} after {last:?}"
        );
        self.holders.insert((path, client), session);
        self.held += 1;
    }

    fn leaves(&mut self, path: &'static str, client: u64) {
        self.holders.remove(&(path, client));
    }

    /// Checks the response to the delete of a queue item (X2).
    fn took(&mut self, item: String, err: Code) {
        if err == Code::OK {
            assert!(!self.taken.contains(&item), "X2: {item} was taken twice");
            self.taken.insert(item);
        }
    }

    /// Returns the numbers of lock acquisitions, items taken and increments.
    pub(crate) fn stats(&self) -> (u64, u64, u64) {
        (self.held, self.taken.len() as u64, self.added)
    }

    /// Asserts at the end of a run that no item or increment is lost or duplicated (X2, X3).
    pub(crate) fn finish(&self, model: &Model) {
        let left: BTreeSet<String> = model
            .children(QUEUE)
            .map(|name| format!("{QUEUE}/{name}"))
            .collect();
        for item in &self.produced {
            let accounted =
                left.contains(item) || self.taken.contains(item) || self.maybe_taken.contains(item);
            assert!(accounted, "X2: {item} is gone but no client took it");
        }
        let again = left.intersection(&self.taken).next();
        assert!(again.is_none(), "X2: {again:?} was taken but still exists");
        if let Some(data) = model.data(COUNTER) {
            let value = u64::from_be_bytes(data.try_into().expect("eight bytes"));
            let range = self.added..=self.added + self.maybe_added;
            assert!(
                range.contains(&value),
                "X3: the counter is {value}, increments were {range:?}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "X2: /queue/item-0000000001 was taken twice")]
    fn an_item_taken_twice_is_detected() {
        let mut recipes = Recipes::default();
        recipes.took("/queue/item-0000000001".into(), Code::OK);
        recipes.took("/queue/item-0000000001".into(), Code::NO_NODE);
        recipes.took("/queue/item-0000000001".into(), Code::OK);
    }

    #[test]
    #[should_panic(expected = "X1")]
    fn a_decreasing_fencing_token_is_detected() {
        let mut recipes = Recipes::default();
        let model = Model::new();
        recipes.enters("/lock", 1, 7, 5, &model);
        recipes.enters("/lock", 2, 8, 4, &model);
    }

    #[test]
    #[should_panic(expected = "X2: /queue/item-0000000001 is gone")]
    fn a_lost_item_is_detected() {
        let mut recipes = Recipes::default();
        recipes.produced.insert("/queue/item-0000000001".into());
        recipes.finish(&Model::new());
    }
}
