//! Workload definitions in TOML, built in or supplied by the user. Command-line flags override
//! their values. Unknown keys and inconsistent settings are rejected.

use crate::acl::{AclEntrySpec, EncodedAcl};
use crate::content::{SizeDistribution, validate_zipf};
use crate::description::{NodeSpec, StepSpec, TaskSpec, one};
use crate::group::{self, GroupSpec};
use crate::stats::Op;
use crate::trace::TraceFile;
use serde::Deserialize;
use std::collections::HashSet;
use std::path::{Path, PathBuf};

/// The default limit on the requests in flight of one replayed session.
const REPLAY_OUTSTANDING: u32 = 1000;

/// An operation type in a mix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum OperationKind {
    /// Reads a key.
    Get,
    /// Reads a key's Stat.
    Exists,
    /// Lists a directory of keys.
    List,
    /// Makes the server catch up with the leader.
    Sync,
    /// Writes a key that the connection owns.
    Set,
    /// Creates a node that the connection owns.
    Create,
    /// Deletes the connection's oldest node.
    Delete,
    /// Alternates creates and deletes.
    Churn,
    /// Several sets in one transaction.
    MultiSet,
    /// Several creates in one transaction.
    MultiCreate,
    /// Several deletes in one transaction.
    MultiDelete,
    /// Several reads in one request.
    MultiGet,
}

impl OperationKind {
    pub(crate) fn op(self) -> Op {
        match self {
            OperationKind::Get => Op::Get,
            OperationKind::Exists => Op::Exists,
            OperationKind::List => Op::List,
            OperationKind::Sync => Op::Sync,
            OperationKind::Set => Op::Set,
            OperationKind::Create | OperationKind::Churn => Op::Create,
            OperationKind::Delete => Op::Delete,
            OperationKind::MultiSet | OperationKind::MultiCreate | OperationKind::MultiDelete => {
                Op::Multi
            }
            OperationKind::MultiGet => Op::MultiRead,
        }
    }

    /// Returns true if the operation needs pre-created keys.
    fn needs_keys(self) -> bool {
        matches!(
            self,
            OperationKind::Get
                | OperationKind::Exists
                | OperationKind::List
                | OperationKind::Set
                | OperationKind::MultiSet
                | OperationKind::MultiGet
        )
    }

    fn is_multi(self) -> bool {
        matches!(self.op(), Op::Multi | Op::MultiRead)
    }
}

/// One entry of a mix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MixEntry {
    #[serde(rename = "do")]
    pub kind: OperationKind,
    #[serde(default = "one")]
    pub weight: u32,
    /// Minimum and maximum number of operations in a multi.
    #[serde(default = "one_to_one")]
    pub ops: [u32; 2],
    /// Create ephemeral nodes.
    #[serde(default)]
    pub ephemeral: bool,
    /// Create sequential nodes, all in one directory.
    #[serde(default)]
    pub sequential: bool,
}

fn one_to_one() -> [u32; 2] {
    [1, 1]
}

/// The key access distribution.
#[derive(Clone, Copy, PartialEq, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum KeyDistribution {
    #[default]
    Uniform,
    /// A single key per thread.
    One,
    /// Zipfian with this exponent; 0.99 is typical.
    Zipf(f64),
    /// Zipfian by age: reads prefer the nodes that were created last.
    Latest(f64),
}

/// The behaviour of the connections: a weighted mix of requests, or a ZooKeeper recipe.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Recipe {
    #[default]
    Mix,
    /// Keeps sessions alive without sending operations.
    Idle,
    /// Acquires and releases locks.
    Lock,
    /// Enqueues and dequeues items.
    Queue,
    /// Writes keys that other connections watch.
    Registry,
    /// Restarts service instances that all watch the instance list.
    Discovery,
    /// Closes sessions and opens new ones.
    Storm,
    /// Writes keys while other connections follow Falconer's change feed.
    Feed,
    /// Inserts into replicated ClickHouse tables.
    Insert,
    /// Runs the tasks of the file.
    #[serde(skip)]
    Tasks,
    /// Replays a trace.
    #[serde(skip)]
    Replay,
}

/// Number of watches of each kind that every connection of a mix maintains.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct WatchCounts {
    /// One-shot data watches on keys.
    pub data: u32,
    /// Persistent watches on keys.
    pub persistent: u32,
    /// One-shot child watches on other connections' directories.
    pub child: u32,
    /// One-shot exists watches on nodes that other connections are about to create.
    pub exist: u32,
    /// Persistent recursive watches on other connections' directories.
    pub recursive: u32,
}

impl WatchCounts {
    fn of_keys(self) -> u32 {
        self.data + self.persistent
    }

    fn of_neighbours(self) -> u32 {
        self.child + self.exist + self.recursive
    }
}

/// A workload definition.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct WorkloadSpec {
    /// One-line description for `falconer-loadgen list`.
    pub about: String,
    pub recipe: Recipe,
    pub connections: u32,
    /// Maximum in-flight operations per connection.
    pub outstanding: u32,
    pub size: SizeDistribution,
    /// Number of nodes created before the run.
    pub keys: u32,
    pub keys_per_directory: SizeDistribution,
    /// Name length of keys and created nodes, in bytes. A name is never shorter than its number
    /// requires.
    pub name: SizeDistribution,
    pub pick: KeyDistribution,
    /// Number of nodes created for each connection before the run.
    pub population: u32,
    pub operation: Vec<MixEntry>,
    pub watch: WatchCounts,
    /// ACL of the keys and of the nodes that a mix creates. Empty means that of `--acl`.
    pub acl: Vec<AclEntrySpec>,
    /// Digest credentials (`USER:PASSWORD`) for every session.
    pub auth: Option<String>,
    /// Number of locks or queues.
    pub lines: u32,
    /// Number of keys that each registry connection watches.
    pub watches: u32,
    /// Interval at which all connections are dropped and their sessions resumed; 0 disables this.
    pub herd_ms: u32,
    /// Number of further connections that follow the change feed.
    pub consumers: u32,
    /// Percentage of a feed's keys that are written in multis.
    pub multi_percent: u32,
    /// Consumers read all changes after the last write, instead of live.
    pub catch_up: bool,
    /// Number of directory levels between the root and the test nodes.
    pub depth: u32,
    /// Number of further sessions that each watch a path that never changes.
    pub idle_watchers: u32,
    /// The tree of a workload with tasks.
    pub node: Vec<NodeSpec>,
    /// The tasks of all clients, or else groups with tasks of their own.
    pub task: Vec<TaskSpec>,
    pub group: Vec<GroupSpec>,
    /// The file of a workload that is not built in.
    #[serde(skip)]
    pub file: Option<PathBuf>,
    #[serde(skip)]
    pub trace: Option<TraceFile>,
}

impl Default for WorkloadSpec {
    fn default() -> Self {
        WorkloadSpec {
            about: String::new(),
            recipe: Recipe::Mix,
            connections: 50,
            outstanding: 20,
            size: SizeDistribution::Fixed(100),
            keys: 0,
            keys_per_directory: SizeDistribution::Fixed(1000),
            name: SizeDistribution::Fixed(0),
            pick: KeyDistribution::Uniform,
            population: 0,
            operation: Vec::new(),
            watch: WatchCounts::default(),
            acl: Vec::new(),
            auth: None,
            lines: 1,
            watches: 10,
            herd_ms: 0,
            consumers: 0,
            multi_percent: 0,
            catch_up: false,
            depth: 0,
            idle_watchers: 0,
            node: Vec::new(),
            task: Vec::new(),
            group: Vec::new(),
            file: None,
            trace: None,
        }
    }
}

/// Embeds the name and TOML of each built-in workload.
macro_rules! built_in_names {
    ($($word:literal)*) => { &[$(($word, include_str!(concat!("../workloads/", $word, ".toml")))),*] };
}

/// The built-in workloads, in the order that `list` prints them.
const BUILT_IN: &[(&str, &str)] = built_in_names![
    "mixed"
    "read"
    "write"
    "fleet"
    "services"
    "create"
    "churn"
    "listing"
    "multi"
    "hot-key"
    "large"
    "paper"
    "ycsb-a"
    "ycsb-b"
    "ycsb-c"
    "ycsb-d"
    "lock"
    "queue"
    "registry"
    "discovery"
    "watches"
    "feed"
    "storm"
    "restart-herd"
    "idle"
    "raftkeeper-create"
    "raftkeeper-mixed"
    "clickhouse-insert"
    "clickhouse-described"
    "clickhouse-write"
    "clickhouse-churn"
    "clickhouse-read"
    "clickhouse-list"
    "clickhouse-hot"
    "clickhouse-multi-large"
    "clickhouse-write-multi"
    "clickhouse-read-multi"
    "clickhouse-large"
    "clickhouse-prod"
];

impl WorkloadSpec {
    /// Returns the names of the built-in workloads.
    pub(crate) fn built_in_names() -> impl Iterator<Item = &'static str> {
        BUILT_IN.iter().map(|(word, _)| *word)
    }

    /// Returns the TOML of a built-in workload.
    pub(crate) fn text(word: &str) -> Option<&'static str> {
        BUILT_IN
            .iter()
            .find(|(known, _)| *known == word)
            .map(|(_, text)| *text)
    }

    /// Loads a built-in workload, a TOML file or a trace. Returns its short name and definition.
    pub(crate) fn find(word: &str) -> Result<(String, WorkloadSpec), String> {
        if let Some(text) = WorkloadSpec::text(word) {
            return Ok((
                word.into(),
                WorkloadSpec::parse(text).expect("the built-in workloads are valid"),
            ));
        }
        let path = Path::new(word);
        if !path.is_file() {
            return Err(format!(
                "no workload or file named {word:?}; run `falconer-loadgen list` to see the workloads"
            ));
        }
        let spec = if TraceFile::is_compressed(path) {
            let trace = Some(TraceFile::open(path)?);
            WorkloadSpec {
                recipe: Recipe::Replay,
                outstanding: REPLAY_OUTSTANDING,
                trace,
                ..WorkloadSpec::default()
            }
        } else {
            let text = crate::input::read_text(path, crate::input::WORKLOAD_BYTES_MAX)
                .map_err(|error| format!("cannot read {word}: {error}"))?;
            WorkloadSpec::parse(&text).map_err(|error| format!("{word}: {error}"))?
        };
        let name = path
            .file_stem()
            .map_or(word.into(), |stem| stem.to_string_lossy().into_owned());
        Ok((
            name,
            WorkloadSpec {
                file: Some(path.into()),
                ..spec
            },
        ))
    }

    pub(crate) fn parse(text: &str) -> Result<WorkloadSpec, String> {
        let spec: WorkloadSpec = toml::from_str(text).map_err(|error| error.to_string())?;
        if !spec.has_tasks() && spec.node.is_empty() {
            return Ok(spec.with_tasks_of_recipe());
        }
        if spec.recipe != Recipe::Mix || !spec.operation.is_empty() {
            return Err(
                "`node`, `task` and `group` cannot be combined with `recipe` or `operation`".into(),
            );
        }
        let mut spec = WorkloadSpec {
            recipe: Recipe::Tasks,
            ..spec
        };
        if let Some(outstanding) = spec.group.iter().map(|group| group.outstanding).max() {
            let keys: toml::Table = toml::from_str(text).map_err(|error| error.to_string())?;
            if let Some(key) = ["connections", "outstanding", "task"]
                .iter()
                .find(|key| keys.contains_key(**key))
            {
                return Err(format!("with groups, `{key}` belongs in each group"));
            }
            let connections = spec.group.iter().map(|group| group.connections);
            spec.connections = connections.fold(0, u32::saturating_add);
            spec.outstanding = outstanding;
        }
        Ok(spec)
    }

    fn with_tasks_of_recipe(self) -> WorkloadSpec {
        let text = match self.recipe {
            Recipe::Insert => include_str!("../recipes/insert.toml"),
            Recipe::Discovery => include_str!("../recipes/discovery.toml"),
            Recipe::Idle => include_str!("../recipes/idle.toml"),
            _ => return self,
        };
        let recipe: WorkloadSpec = toml::from_str(text).expect("the recipes are valid");
        WorkloadSpec {
            node: recipe.node,
            task: recipe.task,
            group: recipe.group,
            ..self
        }
    }

    /// Checks that the settings are in range and consistent.
    pub(crate) fn validate(&self) -> Result<(), String> {
        self.size.validate()?;
        let in_range = |name: &str, value: u32, min: u32, max: u32| {
            if (min..=max).contains(&value) {
                Ok(())
            } else {
                Err(format!(
                    "{name} must be between {min} and {max}, got {value}"
                ))
            }
        };
        in_range("connections", self.connections, 1, 1_000_000)?;
        in_range("outstanding", self.outstanding, 1, 1_000_000)?;
        in_range("keys", self.keys, 0, 100_000_000)?;
        self.keys_per_directory
            .validate()
            .map_err(|error| format!("keys-per-directory: {error}"))?;
        in_range(
            "keys-per-directory",
            self.keys_per_directory.max() as u32,
            1,
            1_000_000,
        )?;
        self.name
            .validate()
            .map_err(|error| format!("name: {error}"))?;
        in_range("name", self.name.max() as u32, 0, 1000)?;
        EncodedAcl::new(&self.acl)?;
        if self.auth.as_ref().is_some_and(|auth| !auth.contains(':')) {
            return Err("auth: expected USER:PASSWORD".into());
        }
        in_range("population", self.population, 0, 1_000_000)?;
        in_range("depth", self.depth, 0, 1000)?;
        in_range("idle-watchers", self.idle_watchers, 0, 1_000_000)?;
        in_range("lines", self.lines, 1, 100_000)?;
        in_range("watches", self.watches, 0, 100_000)?;
        if self.herd_ms > 0 && !matches!(self.recipe, Recipe::Mix | Recipe::Feed) {
            return Err("herd-ms: valid only for mixes and feeds".into());
        }
        if self.recipe != Recipe::Feed
            && (self.consumers > 0 || self.multi_percent > 0 || self.catch_up)
        {
            return Err(
                "consumers, multi-percent and catch-up are valid only for the feed recipe".into(),
            );
        }
        if let KeyDistribution::Zipf(skew) | KeyDistribution::Latest(skew) = self.pick {
            validate_zipf(skew)?;
        }
        match self.recipe {
            Recipe::Mix => self.validate_mix(),
            Recipe::Registry | Recipe::Feed if self.keys < self.connections => Err(format!(
                "{} keys for {} connections: every connection needs at least one key",
                self.keys, self.connections
            )),
            Recipe::Feed if !matches!(self.size, SizeDistribution::Fixed(12..)) => Err(
                "feed: size must be a constant of at least 12 bytes, because the data identifies \
                 its write"
                    .into(),
            ),
            Recipe::Feed => in_range("consumers", self.consumers, 1, 1_000_000).and(in_range(
                "multi-percent",
                self.multi_percent,
                0,
                100,
            )),
            Recipe::Discovery if self.outstanding > 1 => Err(
                "discovery: outstanding must be 1, because an instance's restarts cannot overlap"
                    .into(),
            ),
            Recipe::Insert => in_range(
                "tables (connections times outstanding)",
                self.actors(),
                1,
                10_000,
            ),
            Recipe::Tasks => {
                in_range(
                    "actors (connections times outstanding)",
                    self.actors(),
                    1,
                    1_000_000,
                )?;
                self.validate_tasks()
            }
            Recipe::Discovery
            | Recipe::Idle
            | Recipe::Lock
            | Recipe::Queue
            | Recipe::Registry
            | Recipe::Storm
            | Recipe::Replay => Ok(()),
        }
    }

    pub(crate) fn has_tasks(&self) -> bool {
        !self.task.is_empty() || !self.group.is_empty()
    }

    /// Returns the groups with the workload's connections. Without any, all clients are one.
    pub(crate) fn groups(&self) -> Vec<GroupSpec> {
        if !self.group.is_empty() {
            return group::resized(&self.group, self.connections);
        }
        vec![GroupSpec {
            connections: self.connections,
            outstanding: self.outstanding,
            task: self.task.clone(),
            ..GroupSpec::default()
        }]
    }

    /// Returns the number of operations that may be in flight.
    pub(crate) fn actors(&self) -> u32 {
        self.groups()
            .iter()
            .map(GroupSpec::actors)
            .fold(0, u32::saturating_add)
    }

    /// Servers differ in whether a multiRead sets watches, so its events cannot be predicted.
    pub(crate) fn checks_events(&self) -> bool {
        let groups = self.groups();
        !groups
            .iter()
            .flat_map(GroupSpec::steps)
            .any(StepSpec::has_watch_in_multi)
    }

    /// Returns the size of the largest data of a workload with tasks.
    pub(crate) fn data_bytes_max(&self) -> usize {
        let groups = self.groups();
        let written = groups.iter().flat_map(GroupSpec::ops).map(|op| &op.size);
        written
            .chain(self.node.iter().map(|node| &node.size))
            .flatten()
            .map(SizeDistribution::max)
            .fold(self.size.max(), usize::max)
    }

    fn validate_tasks(&self) -> Result<(), String> {
        let usual = WorkloadSpec::default();
        let has_keys = self.keys > 0
            || self.population > 0
            || self.keys_per_directory != usual.keys_per_directory;
        if has_keys || self.name != usual.name || self.pick != usual.pick || !self.acl.is_empty() {
            return Err(
                "keys, keys-per-directory, population, name, pick and acl do not apply to a \
                 workload with tasks"
                    .into(),
            );
        }
        if !self.has_tasks() {
            return Err("`node` needs a `task` or a `group`".into());
        }
        let mut names = HashSet::new();
        for group in self.groups() {
            if !names.insert(group.name.clone()) {
                return Err(format!("two groups have the name {:?}", group.name));
            }
            group.validate().map_err(|why| match group.name.as_str() {
                "" => why,
                name => format!("group {name}: {why}"),
            })?;
        }
        let actors = self.actors();
        self.node.iter().try_for_each(|node| node.validate(actors))
    }

    /// Checks that each of `threads` has enough keys and connections, so that no change triggers
    /// two watches of one connection.
    pub(crate) fn validate_watches(&self, threads: u32) -> Result<(), String> {
        let watch = self.watch;
        let keys = self.keys / threads;
        let connections = self.connections / threads;
        let creates = |operation: &MixEntry| {
            matches!(
                operation.kind,
                OperationKind::Create | OperationKind::Churn | OperationKind::MultiCreate
            )
        };
        if watch == WatchCounts::default() {
            Ok(())
        } else if self.recipe != Recipe::Mix {
            Err("watch: valid only for mixes, and as a list in a `group`".into())
        } else if watch.of_keys() > keys {
            Err(format!(
                "watch: {} keys per connection requested, but each thread has only {keys}",
                watch.of_keys()
            ))
        } else if watch.of_neighbours() >= connections.max(1) {
            let wanted = watch.of_neighbours();
            Err(format!(
                "watch: {wanted} other connections to watch, but each thread has only {connections} connections"
            ))
        } else if watch.of_neighbours() > 0
            && !self
                .operation
                .iter()
                .any(|op| creates(op) && !op.sequential)
        {
            Err("watch: child, exist and recursive need an operation that creates non-sequential nodes".into())
        } else {
            Ok(())
        }
    }

    fn validate_mix(&self) -> Result<(), String> {
        if self
            .operation
            .iter()
            .map(|operation| u64::from(operation.weight))
            .sum::<u64>()
            == 0
        {
            return Err("no operation has a weight".into());
        }
        for operation in &self.operation {
            let [first, last] = operation.ops;
            if first == 0
                || first > last
                || last > 10_000
                || (last > 1 && !operation.kind.is_multi())
            {
                return Err(format!(
                    "{:?}: ops [{first}, {last}]: expected a range within 1 to 10000, valid only for multis",
                    operation.kind
                ));
            }
            let creates = matches!(operation.kind, OperationKind::Create | OperationKind::Churn);
            if (operation.ephemeral || operation.sequential) && !creates {
                return Err(format!(
                    "{:?}: only `create` and `churn` can be ephemeral or sequential",
                    operation.kind
                ));
            }
            let only_adds = matches!(operation.kind, OperationKind::Get | OperationKind::Create)
                && !operation.ephemeral
                && !operation.sequential;
            if matches!(self.pick, KeyDistribution::Latest(_)) && !only_adds {
                return Err(
                    "pick: `latest` is valid only with `get` and with creates that are neither \
                     ephemeral nor sequential"
                        .into(),
                );
            }
            if operation.ephemeral && self.population > 0 {
                return Err("population cannot be combined with ephemeral creates".into());
            }
            if operation.kind.needs_keys() && self.keys < self.connections {
                let keys = self.keys;
                let connections = self.connections;
                return Err(format!(
                    "{keys} keys for {connections} connections: every connection needs at least \
                     one key"
                ));
            }
        }
        let kinds: Vec<bool> = self
            .operation
            .iter()
            .filter(|op| op.kind.op() == Op::Create)
            .map(|op| op.ephemeral)
            .collect();
        if kinds.windows(2).all(|pair| pair[0] == pair[1]) {
            Ok(())
        } else {
            Err("either all creates must be ephemeral or none".into())
        }
    }

    /// Returns the number of directories for sequential nodes.
    pub(crate) fn line_count(&self) -> u32 {
        match self.recipe {
            Recipe::Lock | Recipe::Queue => self.lines,
            _ => u32::from(self.operation.iter().any(|operation| operation.sequential)),
        }
    }

    /// Returns true if each connection has its own directory of nodes.
    pub(crate) fn has_own_nodes(&self) -> bool {
        let mut kinds = self.operation.iter().map(|operation| operation.kind);
        self.population > 0 || kinds.any(|kind| !kind.needs_keys() && kind != OperationKind::Sync)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_workloads_are_valid_and_described() {
        for word in WorkloadSpec::built_in_names() {
            let (name, spec) = WorkloadSpec::find(word).unwrap();
            assert_eq!(name, word);
            assert_eq!(spec.validate(), Ok(()), "{word}");
            assert!(
                !spec.about.is_empty() && spec.about.len() <= 90,
                "{word}: {}",
                spec.about
            );
        }
    }

    #[test]
    fn invalid_input_is_rejected() {
        let refused = |text: &str| {
            WorkloadSpec::parse(text)
                .and_then(|spec| spec.validate())
                .unwrap_err()
        };
        assert!(refused("nonsense = 1").contains("nonsense"));
        assert!(refused("keys = 10").contains("no operation"));
        assert!(refused("keys = 10\n[[operation]]\ndo = 'get'").contains("every connection"));
        assert!(
            refused("keys = 100\n[[operation]]\ndo = 'get'\nops = [2, 3]")
                .contains("only for multis")
        );
        assert!(
            refused("keys = 100\n[[operation]]\ndo = 'get'\nephemeral = true")
                .contains("can be ephemeral")
        );
        assert!(refused("acl = [{ perms = 'q', scheme = 'world' }]").contains("cdrwa"));
        assert!(refused("auth = 'me'").contains("USER:PASSWORD"));
        assert!(refused("keys-per-directory = 0").contains("keys-per-directory"));
        let watches =
            |text: &str, threads| WorkloadSpec::parse(text).unwrap().validate_watches(threads);
        let churn =
            "connections = 4\nkeys = 10\n[watch]\nchild = 2\ndata = 3\n[[operation]]\ndo = 'churn'";
        assert_eq!(watches(churn, 1), Ok(()));
        assert!(
            watches(churn, 2).unwrap_err().contains("2 connections")
                && watches(churn, 4).unwrap_err().contains("3 keys")
        );
        assert!(
            watches(
                "keys = 100\n[watch]\nchild = 1\n[[operation]]\ndo = 'get'",
                1
            )
            .unwrap_err()
            .contains("creates")
        );
        assert!(
            watches("recipe = 'idle'\n[watch]\ndata = 1", 1)
                .unwrap_err()
                .contains("only for mixes")
        );
        assert!(refused("size = [9, 8]\n[[operation]]\ndo = 'create'").contains("size"));
        assert!(refused("pick = { zipf = 1.0 }\n[[operation]]\ndo = 'create'").contains("zipf"));
        assert!(
            refused("pick = { latest = 0.99 }\n[[operation]]\ndo = 'churn'").contains("latest")
        );
        let mixed = "[[operation]]\ndo = 'create'\n[[operation]]\ndo = 'churn'\nephemeral = true";
        assert!(refused(mixed).contains("all creates"));
    }
}
