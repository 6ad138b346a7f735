//! The node names of one replicated ClickHouse table, as `fill` creates it.

use crate::template::{hash, uuid};

const PARTITION: &str = "202612";
/// The leaves of each table that `fill` creates, and the replica that has their parts.
pub(crate) const FILLED_LEAVES: u32 = 2000;
const FILLED_REPLICA: &str = "chi-main-0-0";
/// The size of a block's data, which gives the average of 46 bytes per node that a production
/// Keeper has.
pub(crate) const BLOCK_BYTES: u32 = 81;

/// The paths below one table.
pub(crate) struct TablePaths {
    number: u32,
    top: String,
}

impl TablePaths {
    pub(crate) fn new(root: &str, number: u32) -> TablePaths {
        let top = format!("{root}/tables/{}/01", uuid(number));
        TablePaths { number, top }
    }

    /// Returns the parents of the leaves that `fill` creates, topmost first.
    pub(crate) fn filled_parents(&self) -> impl Iterator<Item = String> {
        let below = [
            "blocks".into(),
            "replicas".into(),
            format!("replicas/{FILLED_REPLICA}"),
            format!("replicas/{FILLED_REPLICA}/parts"),
        ];
        [
            self.top.trim_end_matches("/01").to_string(),
            self.top.clone(),
        ]
        .into_iter()
        .chain(below.map(|name: String| self.node(&name)))
    }

    /// Returns the path of a leaf that `fill` creates, and whether it has data. Three of seven are
    /// empty parts, and the others blocks.
    pub(crate) fn filled_leaf(&self, leaf: u32) -> (String, bool) {
        let is_block = leaf % 7 >= 3;
        let name = if is_block {
            format!("blocks/{PARTITION}_{}", hash(self.number, leaf))
        } else {
            format!("replicas/{FILLED_REPLICA}/parts/{PARTITION}_{leaf}_{leaf}_0")
        };
        (self.node(&name), is_block)
    }

    fn node(&self, name: &str) -> String {
        [&self.top, "/", name].concat()
    }
}
