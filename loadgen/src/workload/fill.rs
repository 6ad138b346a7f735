//! Prefills the tree, creating each node once: first a range of keys, then each connection's
//! initial nodes.

use super::table::{FILLED_LEAVES, TablePaths};
use super::{ConnectionHandle, Workload};
use crate::acl::EncodedAcl;
use crate::content::{Content, NodePaths, SizeDistribution};
use crate::operation::{OpTiming, Reply};
use crate::stats::{Op, Violation, ViolationKind};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::jute::JuteReader;
use falconer_wire::request::{CreateRequest, Request};
use std::ops::Range;

/// A node to create.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FillNode {
    Key(u32),
    Own { number: u32, sequence: u32 },
}

/// One worker's share of the nodes.
pub(crate) struct Fill {
    paths: NodePaths,
    content: Content,
    access: EncodedAcl,
    keys: Range<u32>,
    /// Nodes to create for each connection in `numbers`.
    population: u32,
    numbers: Range<u32>,
    /// Index of the next per-connection node, counted across all connections.
    next_own: u64,
    /// Set if the keys are leaves of ClickHouse tables: the table of the last one, and its number.
    table: Option<(u32, TablePaths)>,
    path: String,
    data: Vec<u8>,
}

impl Fill {
    pub(crate) fn new(
        paths: NodePaths,
        sizes: SizeDistribution,
        keys: Range<u32>,
        numbers: Range<u32>,
        population: u32,
    ) -> Fill {
        let content = Content::new(sizes);
        let access = EncodedAcl::new(&[]).expect("the default is valid");
        Fill {
            paths,
            content,
            access,
            keys,
            population,
            numbers,
            next_own: 0,
            table: None,
            path: String::new(),
            data: Vec::new(),
        }
    }

    /// Uses `access` instead of the default ACL.
    pub(crate) fn with_access(self, access: EncodedAcl) -> Fill {
        Fill { access, ..self }
    }

    /// Creates the keys as leaves of ClickHouse tables.
    pub(crate) fn in_tables(self) -> Fill {
        Fill {
            table: Some((0, TablePaths::new(&self.paths.root, 0))),
            ..self
        }
    }

    fn next(&mut self) -> Option<FillNode> {
        if let Some(key) = self.keys.next() {
            return Some(FillNode::Key(key));
        }
        if self.next_own >= u64::from(self.population) * self.numbers.len() as u64 {
            return None;
        }
        let number = self.next_own / u64::from(self.population);
        let sequence = self.next_own % u64::from(self.population);
        self.next_own += 1;
        Some(FillNode::Own {
            number: self.numbers.start + number as u32,
            sequence: sequence as u32,
        })
    }

    /// Returns whether the node has data.
    fn write_path(&mut self, node: FillNode) -> bool {
        match (node, &mut self.table) {
            (FillNode::Key(key), Some((number, table))) => {
                if std::mem::replace(number, key / FILLED_LEAVES) != *number {
                    *table = TablePaths::new(&self.paths.root, *number);
                }
                let (path, has_data) = table.filled_leaf(key % FILLED_LEAVES);
                self.path = path;
                return has_data;
            }
            (FillNode::Key(key), None) => self.paths.key(&mut self.path, key),
            (FillNode::Own { number, sequence }, _) => {
                self.paths.own(&mut self.path, number, sequence)
            }
        }
        true
    }
}

impl Workload for Fill {
    type Sent = FillNode;

    fn issue(&mut self, handle: &mut ConnectionHandle<'_, FillNode>, timing: OpTiming) -> bool {
        let Some(node) = self.next() else {
            return false;
        };
        let has_data = self.write_path(node);
        let key = match node {
            FillNode::Key(key) => key,
            FillNode::Own { number, sequence } => number ^ sequence,
        };
        self.content.write(key, 0, &mut self.data);
        let create = CreateRequest {
            path: self.path.as_str().into(),
            data: Some(if has_data { &self.data } else { &[] }),
            acl: self.access.list(),
            mode: CreateMode::Persistent,
        };
        handle.send(&Request::Create(create), node, timing);
        true
    }

    fn reply(&mut self, handle: &mut ConnectionHandle<'_, FillNode>, reply: &Reply<'_, FillNode>) {
        self.write_path(reply.context);
        let result = match reply.err {
            Code::OK => match JuteReader::new(reply.body).required() {
                Ok(path) if path == self.path => Ok(()),
                Ok(path) => Err(Violation::new(
                    ViolationKind::Path,
                    format!("created {path:?} instead of {:?}", self.path),
                )),
                Err(_) => Err(Violation::malformed(format!("create {}", self.path))),
            },
            code => Err(handle.bad_code(&format!("create {}", self.path), code)),
        };
        handle.ended(Op::Create, reply.timing, result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::Directories;

    #[test]
    fn every_node_is_created_once() {
        let paths = NodePaths {
            root: "/r".into(),
            directories: Directories::Even(10),
            names: SizeDistribution::Fixed(0),
        };
        let mut fill = Fill::new(paths, SizeDistribution::Fixed(3), 5..7, 2..4, 2);
        let all: Vec<FillNode> = std::iter::from_fn(|| fill.next()).collect();
        let own = |number, sequence| FillNode::Own { number, sequence };
        assert_eq!(
            all,
            [
                FillNode::Key(5),
                FillNode::Key(6),
                own(2, 0),
                own(2, 1),
                own(3, 0),
                own(3, 1)
            ]
        );
    }

    #[test]
    fn the_leaves_of_tables_are_distinct_and_three_of_seven_are_empty() {
        let paths = NodePaths {
            root: "/r".into(),
            directories: Directories::Even(10),
            names: SizeDistribution::Fixed(0),
        };
        let mut fill = Fill::new(paths, SizeDistribution::Fixed(3), 0..0, 0..0, 0).in_tables();
        let leaf = |key| (fill.write_path(FillNode::Key(key)), fill.path.clone());
        let leaves: std::collections::BTreeSet<_> = (0..2 * FILLED_LEAVES).map(leaf).collect();
        assert_eq!(
            (
                leaves.len(),
                leaves.iter().filter(|(has_data, _)| !has_data).count()
            ),
            (4000, 1716)
        );
        let parents: Vec<String> = (0..2)
            .flat_map(|table| Vec::from_iter(TablePaths::new("/r", table).filled_parents()))
            .collect();
        assert!(leaves.iter().all(|(_, path)| {
            parents
                .iter()
                .any(|parent| parent == path.rsplit_once('/').unwrap().0)
        }));
    }
}
