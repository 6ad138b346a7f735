//! Requests that grow a wide and deep subtree with long names. No other request touches it, and
//! none reads or changes its leaves, so a bit can flip in a leaf without a client noticing.

use crate::request::SimRequest;
use crate::workload::open;
use falconer_tree::TreeView;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::random::SimRng;
use falconer_wire::request::opcode;

pub(crate) const TOP: &str = "/large";
/// More levels than the tree keeps on the stack when it builds a path.
const LEVELS: usize = 20;
const LEAF: &str = "leaf-";

/// Returns the path of the spine's node at `level`. Some names are just below or above 255 bytes,
/// where their encoding changes.
fn spine(level: usize) -> String {
    let name = |level: usize| {
        format!(
            "/{}",
            "s".repeat(if level % 6 == 1 {
                253 + level / 6
            } else {
                1 + level % 3
            })
        )
    };
    std::iter::once(TOP.to_owned())
        .chain((0..level).map(name))
        .collect()
}

/// Returns a request that extends the spine or adds a leaf. `step` counts the client's earlier
/// ones.
pub(crate) fn grow(step: usize, rng: &mut SimRng) -> SimRequest {
    let (path, mode) = if step.is_multiple_of(2) {
        (spine(step / 2 % LEVELS), CreateMode::Persistent)
    } else {
        let level = if rng.chance(60) { 0 } else { rng.below(LEVELS) };
        (
            format!(
                "{}/{LEAF}{}",
                spine(level),
                "n".repeat(*rng.pick(&[0, 0, 9, 239, 240, 700]))
            ),
            CreateMode::PersistentSequential,
        )
    };
    SimRequest::Create {
        op: opcode::CREATE,
        path,
        data: Some(rng.roll().to_be_bytes().to_vec()),
        acl: open(),
        mode,
        ttl_ms: 0,
    }
}

/// Returns the path of the leaf that `pick` selects, if there is any.
pub(crate) fn leaf(view: &TreeView, pick: u32) -> Option<String> {
    let mut leaves = Vec::new();
    for parent in (0..LEVELS).map(spine) {
        let names = view
            .find(&parent)
            .into_iter()
            .flat_map(|node| node.children());
        leaves.extend(
            names
                .filter(|name| name.starts_with(LEAF))
                .map(|name| format!("{parent}/{name}")),
        );
    }
    let index = (pick as usize).checked_rem(leaves.len())?;
    Some(leaves.swap_remove(index)).filter(|path| view.find(path).is_some())
}
