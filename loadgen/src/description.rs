//! The tree and the tasks of a described workload, as its file gives them.

use crate::content::SizeDistribution;
use crate::template::{Placeholder, Template, Value};
use crate::trace::{Form, OpKind, StartNode, TraceOp};
use falconer_wire::code::Code;
use serde::Deserialize;

const MULTI_OPS_MAX: usize = 10_000;
const NODES_MAX: u64 = 100_000_000;
/// The errors that a step can allow.
const ALLOWED: [Code; 4] = [
    Code::NO_NODE,
    Code::NODE_EXISTS,
    Code::NOT_EMPTY,
    Code::BAD_VERSION,
];

/// Nodes that exist before the run: one for each value of the path's placeholders.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeSpec {
    path: Template,
    pub size: Option<SizeDistribution>,
}

/// Requests that one actor sends in order, each after the response to the one before.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TaskSpec {
    #[serde(default = "one")]
    pub weight: u32,
    pub steps: Vec<StepSpec>,
}

fn one() -> u32 {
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
}

/// A request, or an operation of a multi.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StepSpec {
    #[serde(rename = "do")]
    kind: StepKind,
    pub path: Option<Template>,
    pub size: Option<SizeDistribution>,
    pub version: Option<Template>,
    #[serde(default)]
    watch: bool,
    #[serde(default)]
    ephemeral: bool,
    #[serde(default)]
    sequential: bool,
    /// The name under which later steps find the path.
    pub save: Option<String>,
    #[serde(default)]
    allow: Vec<String>,
    #[serde(default)]
    ops: Vec<StepSpec>,
}

impl NodeSpec {
    fn actors(&self, actors: u32) -> u64 {
        if self
            .path
            .placeholders()
            .any(|placeholder| *placeholder == Placeholder::Actor)
        {
            actors.into()
        } else {
            1
        }
    }

    fn per_actor(&self) -> u64 {
        let values = |placeholder: &Placeholder| {
            if let Placeholder::Range(first, last) = placeholder {
                last - first + 1
            } else {
                1
            }
        };
        self.path.placeholders().fold(1, |count, placeholder| {
            count.saturating_mul(values(placeholder).into())
        })
    }

    /// Returns path number `index`. The last range varies fastest.
    fn path(&self, index: u64) -> String {
        let mut path = String::new();
        let mut place = self.per_actor();
        self.path.fill(&mut path, |placeholder| match placeholder {
            Placeholder::Range(first, last) => {
                let values = u64::from(last - first + 1);
                place /= values;
                Value::Number(u64::from(*first) + index / place % values)
            }
            _ => Value::Number(index / self.per_actor()),
        });
        path
    }

    pub(crate) fn validate(&self, actors: u32) -> Result<(), String> {
        let text = &self.path.text;
        if self
            .path
            .placeholders()
            .any(|placeholder| matches!(placeholder, Placeholder::Run(_) | Placeholder::Saved(_)))
        {
            return Err(format!(
                "node {text}: only {{actor}} and ranges have values before the run"
            ));
        }
        if self.per_actor().saturating_mul(self.actors(actors)) > NODES_MAX {
            return Err(format!("node {text}: more than {NODES_MAX} nodes"));
        }
        validate_path(text, &self.path(0))?;
        self.size.iter().try_for_each(SizeDistribution::validate)
    }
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
    actors: u32,
    size: &'a SizeDistribution,
) -> impl Iterator<Item = StartNode> + 'a {
    let all = nodes.iter().flat_map(move |node| {
        (0..node.actors(actors) * node.per_actor()).map(move |index| (node, index))
    });
    let mut previous = String::new();
    all.flat_map(move |(node, index)| {
        let path = node.path(index);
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
    pub(crate) fn validate(&self) -> Result<(), String> {
        let mut saved = Vec::new();
        for (step, number) in self.steps.iter().zip(1..) {
            step.validate(&saved)
                .map_err(|why| format!("step {number}: {why}"))?;
            saved.extend(step.ops().iter().filter_map(|op| op.save.as_deref()));
        }
        if self.steps.is_empty() {
            Err("no steps".into())
        } else {
            Ok(())
        }
    }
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
            // Validation rejects both within a multi.
            StepKind::Sync | StepKind::Multi => OpKind::Sync,
        };
        TraceOp {
            kind,
            watch: self.watch,
            ephemeral: self.ephemeral,
            sequential: self.sequential,
            ..TraceOp::default()
        }
    }

    pub(crate) fn allows(&self, code: Code) -> bool {
        self.allow.iter().any(|name| name == code.name())
    }

    fn validate(&self, saved: &[&str]) -> Result<(), String> {
        if let Some(name) = self
            .allow
            .iter()
            .find(|name| ALLOWED.iter().all(|code| code.name() != *name))
        {
            return Err(format!(
                "allow: unknown error {name:?}; expected one of {}",
                ALLOWED.map(Code::name).join(", ")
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
            .try_for_each(|op| op.validate_keys().and_then(|()| op.validate_values(saved)))
    }

    fn validate_keys(&self) -> Result<(), String> {
        use StepKind::*;
        let keys = [
            ("path", self.path.is_some(), self.kind != Multi),
            ("save", self.save.is_some(), self.kind != Multi),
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

    fn validate_values(&self, saved: &[&str]) -> Result<(), String> {
        let example = |template: &Template| {
            let is_unknown = |placeholder: &Placeholder| matches!(placeholder, Placeholder::Saved(name) if !saved.contains(&name.as_str()));
            if template.placeholders().any(is_unknown) {
                return Err(format!(
                    "{}: no earlier step of the task has a `save` of that name",
                    template.text
                ));
            }
            let mut text = String::new();
            template.fill(&mut text, |placeholder| {
                if let Placeholder::Saved(_) = placeholder {
                    Value::Text("/a")
                } else {
                    Value::Number(0)
                }
            });
            Ok(text)
        };
        let path = self.path.as_ref().ok_or("`path` is missing")?;
        validate_path(
            &path.text,
            &(example(path)? + if self.sequential { "0" } else { "" }),
        )?;
        if let Some(version) = &self.version {
            example(version)?.parse::<i32>().map_err(|_| {
                format!(
                    "version {}: expected a number, such as \"0\" or \"{{n}}\"",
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
        let tree: Vec<String> = starting_tree(&nodes, 2, &SizeDistribution::Fixed(1))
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
