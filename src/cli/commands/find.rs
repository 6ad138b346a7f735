//! `find`: searches for nodes by name, type, size and age.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::duration::parse_duration;
use crate::error::CliError;
use crate::output::kind;
use crate::path;
use crate::subtree::walk::{SubtreeWalk, WalkStep, WalkedNode};
use clap::{Args, ValueEnum};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Find nodes that match all the given conditions.
#[derive(Args, Debug)]
pub struct Find {
    /// Root of the subtree to search.
    #[arg(default_value = "/", value_parser = path::node_to_read)]
    path: String,
    /// Match the node name; * matches any characters and ? matches one.
    #[arg(short, long, value_name = "PATTERN")]
    name: Option<String>,
    /// Match the node type.
    #[arg(short, long, value_enum)]
    kind: Option<NodeTypeFilter>,
    /// Last modified at least this long ago, such as 90s, 15m, 12h or 30d.
    #[arg(long, value_name = "AGE", value_parser = parse_duration)]
    older: Option<Duration>,
    /// Last modified at most this long ago.
    #[arg(long, value_name = "AGE", value_parser = parse_duration)]
    newer: Option<Duration>,
    /// Has more than this many bytes of data.
    #[arg(long, value_name = "BYTES")]
    larger: Option<i32>,
    /// Has more than this many children.
    #[arg(long, value_name = "N")]
    wider: Option<i32>,
    /// Has no data and no children.
    #[arg(long)]
    empty: bool,
    /// Also print each node's stat.
    #[arg(short)]
    stat: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum NodeTypeFilter {
    Persistent,
    Ephemeral,
    Container,
    Ttl,
}

impl RunCommand for Find {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let mut walk = SubtreeWalk::from(&self.path);
        while let Some(step) = walk.next(connection)? {
            match step {
                WalkStep::Node(node) if self.accepts(&node, now) => {
                    if !(self.stat && out.json) {
                        out.path(&node.path)?;
                    }
                    if self.stat {
                        out.stat(&node.path, &node.stat)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Find {
    fn accepts(&self, node: &WalkedNode, now: Duration) -> bool {
        let stat = &node.stat;
        let age = now.saturating_sub(Duration::from_millis(stat.mtime.max(0) as u64));
        self.name
            .as_ref()
            .is_none_or(|pattern| matches(pattern, path::name(&node.path)))
            && self.kind.is_none_or(|wanted| {
                wanted
                    .to_possible_value()
                    .is_some_and(|value| value.get_name() == kind(stat))
            })
            && self.older.is_none_or(|least| age >= least)
            && self.newer.is_none_or(|most| age <= most)
            && self.larger.is_none_or(|bytes| stat.data_length > bytes)
            && self
                .wider
                .is_none_or(|children| stat.num_children > children)
            && (!self.empty || (stat.data_length == 0 && stat.num_children == 0))
    }
}

/// Returns true if the glob `pattern` matches the whole name.
fn matches(pattern: &str, name: &str) -> bool {
    let mut rest = pattern.chars();
    match rest.next() {
        None => name.is_empty(),
        Some('*') => name
            .char_indices()
            .map(|(at, _)| at)
            .chain([name.len()])
            .any(|at| matches(rest.as_str(), &name[at..])),
        Some(wanted) => {
            let mut name = name.chars();
            name.next().is_some_and(|c| wanted == '?' || wanted == c)
                && matches(rest.as_str(), name.as_str())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        for (pattern, name) in [
            ("*", ""),
            ("a*c", "abbc"),
            ("a?c", "aüc"),
            ("*-lock-*", "_c_1-lock-0000000007"),
            ("**b", "ab"),
        ] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("", "a"), ("a", "ab"), ("a?", "a"), ("a*b", "abc")] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }
}
