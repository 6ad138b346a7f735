//! The tree and the tasks of a workload, as its file gives them.

use crate::content::SizeDistribution;
use crate::stats::Op;
use crate::template::{Scope, Template};
use crate::trace::{Form, OpKind, StartNode, TraceOp};
use falconer_wire::code::Code;
use serde::Deserialize;
use serde::de::value::{self, StrDeserializer};
use std::ops::Range;

const MULTI_OPS_MAX: usize = 10_000;
const NODES_MAX: u64 = 100_000_000;
/// The errors that a step can allow.
pub(crate) const CONFLICTS: [Code; 4] = [
    Code::NO_NODE,
    Code::NODE_EXISTS,
    Code::NOT_EMPTY,
    Code::BAD_VERSION,
];

/// Nodes that exist before the run: one for each value of the path's placeholders.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeSpec {
    pub path: Template,
    pub size: Option<SizeDistribution>,
}

/// Requests that one actor sends in order, each after the response to the one before.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TaskSpec {
    /// The name under which the latency of the whole task is reported.
    pub name: Option<String>,
    #[serde(default = "one")]
    pub weight: u32,
    pub steps: Vec<StepSpec>,
}

pub(crate) fn one() -> u32 {
    1
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum StepKind {
    Create,
    Delete,
    Set,
    Check,
    Get,
    Exists,
    List,
    Sync,
    Multi,
    Pause,
}

/// A request, an operation of a multi, or a pause.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StepSpec {
    #[serde(rename = "do")]
    kind: StepKind,
    pub path: Option<Template>,
    pub size: Option<SizeDistribution>,
    pub version: Option<Template>,
    /// The length of a pause.
    pub ms: Option<SizeDistribution>,
    #[serde(default)]
    watch: bool,
    #[serde(default)]
    ephemeral: bool,
    #[serde(default)]
    sequential: bool,
    /// The name under which later steps find the path and the version.
    pub save: Option<String>,
    #[serde(default)]
    allow: Vec<String>,
    #[serde(default)]
    ops: Vec<StepSpec>,
}

impl NodeSpec {
    /// Returns the actors for which the node exists.
    fn actors(&self, all: Range<u32>) -> Range<u32> {
        if self.path.has_actor() { all } else { 0..1 }
    }

    pub(crate) fn validate(&self, actors: u32) -> Result<(), String> {
        validate_paths(&self.path).map_err(|why| format!("node {why}"))?;
        let actors = self.actors(0..actors).len() as u64;
        if self.path.combinations().saturating_mul(actors) > NODES_MAX {
            return Err(format!(
                "node {}: more than {NODES_MAX} nodes",
                self.path.text
            ));
        }
        self.size.iter().try_for_each(SizeDistribution::validate)
    }
}

/// Checks a template that stands for all of its combinations.
pub(crate) fn validate_paths(template: &Template) -> Result<(), String> {
    let text = &template.text;
    if template.combinations() > NODES_MAX {
        return Err(format!("{text}: more than {NODES_MAX} nodes"));
    }
    let example = template
        .combination(0, 0)
        .ok_or_else(|| format!("{text}: only {{actor}} and ranges have values outside a task"))?;
    validate_path(text, &example)
}

fn validate_path(text: &str, example: &str) -> Result<(), String> {
    if falconer_wire::path::validate(example) && example != "/" {
        Ok(())
    } else {
        Err(format!(
            "{text}: expected a path such as /a/b, which is relative to --root"
        ))
    }
}

/// Returns the nodes and their parents, parents first. A node may appear more than once.
pub(crate) fn starting_tree<'a>(
    nodes: &'a [NodeSpec],
    actors: Range<u32>,
    size: &'a SizeDistribution,
) -> impl Iterator<Item = StartNode> + 'a {
    let all = nodes.iter().flat_map(move |node| {
        let actors = node.actors(actors.clone());
        let each = node.path.combinations();
        let indexes = u64::from(actors.start) * each..u64::from(actors.end) * each;
        indexes.map(move |index| (node, (index / each) as u32, index))
    });
    let mut previous = String::new();
    all.flat_map(move |(node, actor, index)| {
        let path = node
            .path
            .combination(actor, index)
            .expect("it was validated");
        let parents = path
            .match_indices('/')
            .skip(1)
            .filter(|(at, _)| !previous.starts_with(&path[..=*at]));
        let mut new: Vec<StartNode> = parents.map(|(at, _)| (path[..at].into(), 0)).collect();
        previous = format!("{path}/");
        new.push((
            path,
            node.size.as_ref().unwrap_or(size).of(index as u32, 0) as u32,
        ));
        new
    })
}

impl TaskSpec {
    pub(crate) fn requests(&self) -> usize {
        self.steps.iter().filter(|step| step.ms.is_none()).count()
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        self.name.as_deref().map_or(Ok(()), validate_name)?;
        validate_steps(&self.steps)?;
        if self.requests() == 0 {
            return Err("no step is a request".into());
        }
        Ok(())
    }
}

/// A condition must be able to name the task, and to tell it from an operation.
fn validate_name(name: &str) -> Result<(), String> {
    let is_plain = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    let is_op = Op::deserialize(StrDeserializer::<value::Error>::new(name)).is_ok();
    if name.is_empty() || !name.chars().all(is_plain) {
        Err(format!("name {name:?}: expected letters, digits, - and _"))
    } else if is_op || ["all", "read", "write"].contains(&name) {
        Err(format!(
            "name {name:?}: reports use it for operations; choose another"
        ))
    } else {
        Ok(())
    }
}

pub(crate) fn validate_steps(steps: &[StepSpec]) -> Result<(), String> {
    let mut scope = Scope::default();
    for (step, number) in steps.iter().zip(1..) {
        step.validate(&mut scope)
            .map_err(|why| format!("step {number}: {why}"))?;
        for op in step.ops() {
            use StepKind::{Create, Exists, Get, Set};
            let version = matches!(op.kind, Create | Exists | Get | Set).then_some(0);
            if let Some(name) = &op.save {
                scope.save(name, "/a", version);
            }
        }
    }
    Ok(())
}

impl StepSpec {
    /// Returns the operations of a multi, or else the step itself.
    pub(crate) fn ops(&self) -> &[StepSpec] {
        if self.kind == StepKind::Multi {
            &self.ops
        } else {
            std::slice::from_ref(self)
        }
    }

    pub(crate) fn form(&self) -> Form {
        match self.kind {
            StepKind::Multi
                if self
                    .ops
                    .iter()
                    .all(|op| matches!(op.kind, StepKind::Get | StepKind::List)) =>
            {
                Form::MultiRead
            }
            StepKind::Multi => Form::Multi,
            _ => Form::Single,
        }
    }

    /// Returns the operation without its path, size and version.
    pub(crate) fn op(&self) -> TraceOp {
        let kind = match self.kind {
            StepKind::Create => OpKind::Create,
            StepKind::Delete => OpKind::Delete,
            StepKind::Set => OpKind::Set,
            StepKind::Check => OpKind::Check,
            StepKind::Get => OpKind::Get,
            StepKind::Exists => OpKind::Exists,
            StepKind::List => OpKind::List,
            // Validation rejects these within a multi.
            StepKind::Sync | StepKind::Multi | StepKind::Pause => OpKind::Sync,
        };
        TraceOp {
            kind,
            watch: self.watch,
            ephemeral: self.ephemeral,
            sequential: self.sequential,
            ..TraceOp::default()
        }
    }

    pub(crate) fn has_watch_in_multi(&self) -> bool {
        self.ops.iter().any(|op| op.watch)
    }

    pub(crate) fn allows(&self, code: Code) -> bool {
        self.allow.iter().any(|name| name == code.name())
    }

    fn validate(&self, scope: &mut Scope) -> Result<(), String> {
        if let Some(name) = self
            .allow
            .iter()
            .find(|name| CONFLICTS.iter().all(|code| code.name() != *name))
        {
            return Err(format!(
                "allow: unknown error {name:?}; expected one of {}",
                CONFLICTS.map(Code::name).join(", ")
            ));
        }
        if !(1..=MULTI_OPS_MAX).contains(&self.ops().len()) {
            return Err(format!("a multi needs `ops`, and at most {MULTI_OPS_MAX}"));
        }
        if !self
            .ops()
            .iter()
            .all(|op| op.op().kind.is_allowed_in(self.form()))
        {
            return Err(
                "a multi takes either create, delete, set and check, or get and list; check is \
                 valid only there"
                    .into(),
            );
        }
        if self.ops.iter().any(|op| !op.allow.is_empty()) {
            return Err("`allow` belongs to the multi, not to its operations".into());
        }
        self.validate_keys()?;
        self.ops()
            .iter()
            .try_for_each(|op| op.validate_keys().and_then(|()| op.validate_values(scope)))
    }

    fn validate_keys(&self) -> Result<(), String> {
        use StepKind::*;
        let has_path = !matches!(self.kind, Multi | Pause);
        let keys = [
            ("path", self.path.is_some(), has_path),
            ("save", self.save.is_some(), has_path),
            ("ms", self.ms.is_some(), self.kind == Pause),
            ("allow", !self.allow.is_empty(), self.kind != Pause),
            ("ops", !self.ops.is_empty(), self.kind == Multi),
            (
                "size",
                self.size.is_some(),
                matches!(self.kind, Create | Set),
            ),
            (
                "version",
                self.version.is_some(),
                matches!(self.kind, Delete | Set | Check),
            ),
            (
                "watch",
                self.watch,
                matches!(self.kind, Get | Exists | List),
            ),
            ("ephemeral", self.ephemeral, self.kind == Create),
            ("sequential", self.sequential, self.kind == Create),
        ];
        let misplaced = keys
            .iter()
            .find(|(_, is_given, applies)| *is_given && !applies);
        misplaced.map_or(Ok(()), |(key, ..)| {
            Err(format!("`{key}` does not apply to {:?}", self.kind).to_lowercase())
        })
    }

    fn validate_values(&self, scope: &mut Scope) -> Result<(), String> {
        if self.kind == StepKind::Pause {
            let ms = self.ms.as_ref().ok_or("`ms` is missing")?;
            return ms.validate().map_err(|why| format!("ms: {why}"));
        }
        let mut example = |template: &Template| {
            let mut text = String::new();
            let filled = template.fill(&mut text, scope, |_| 0);
            filled.map(|()| text).ok_or_else(|| {
                format!(
                    "{}: no earlier step of the task has a `save` or a choice of that name; only \
                     get, exists, set and create save a version",
                    template.text
                )
            })
        };
        let path = self.path.as_ref().ok_or("`path` is missing")?;
        validate_path(
            &path.text,
            &(example(path)? + if self.sequential { "0" } else { "" }),
        )?;
        if let Some(version) = &self.version {
            example(version)?.parse::<i32>().map_err(|_| {
                format!(
                    "version {}: expected a number, such as \"0\" or \"{{NAME.version}}\"",
                    version.text
                )
            })?;
        }
        self.size.iter().try_for_each(SizeDistribution::validate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_has_every_value_of_its_placeholders_below_their_parents() {
        let nodes = [toml::from_str("path = '/t{actor}/{1..2}/k{8..9:2}'\nsize = 5").unwrap()];
        let tree: Vec<String> = starting_tree(&nodes, 0..2, &SizeDistribution::Fixed(1))
            .map(|(path, size)| format!("{path}={size}"))
            .collect();
        assert_eq!(
            tree[..8].join(" "),
            "/t0=0 /t0/1=0 /t0/1/k08=5 /t0/1/k09=5 /t0/2=0 /t0/2/k08=5 /t0/2/k09=5 /t1=0"
        );
        assert_eq!(tree.len(), 14);
    }

    #[test]
    fn invalid_steps_are_rejected() {
        for (step, expected) in [
            ("do = 'get'", "`path` is missing"),
            ("do = 'get', path = 'a'", "expected a path"),
            ("do = 'get', path = '/a/{n'", "not closed"),
            ("do = 'get', path = '/a/{9..1}'", "invalid placeholder"),
            ("do = 'get', path = '{lock}'", "no earlier step"),
            (
                "do = 'get', path = '/a', size = 1",
                "`size` does not apply to get",
            ),
            (
                "do = 'set', path = '/a', version = 'x'",
                "expected a number",
            ),
            ("do = 'get', path = '/a', allow = ['Nope']", "NoNode"),
            ("do = 'check', path = '/a'", "valid only there"),
            ("do = 'multi'", "needs `ops`"),
            ("do = 'get', path = '/{0..9 zipf 1}'", "exponent"),
            (
                "do = 'set', path = '/{k=0..9}', version = '{k.version}'",
                "save a version",
            ),
            ("do = 'pause'", "`ms` is missing"),
            ("do = 'pause', ms = 1", "no step is a request"),
            (
                "do = 'multi', ops = [{ do = 'get', path = '/a' }, { do = 'delete', path = '/a' }]",
                "either",
            ),
        ] {
            let task = toml::from_str::<TaskSpec>(&format!("steps = [{{ {step} }}]"))
                .map_err(|error| error.to_string());
            let error = task.and_then(|task| task.validate()).unwrap_err();
            assert!(error.contains(expected), "{step}: {error}");
        }
    }
}
