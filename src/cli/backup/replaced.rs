//! Keeps the backup that `--overwrite` would destroy, unless the new one continues it.
//!
//! The flag is usually part of a scheduled job, which also runs after the source has lost its data.
//! The old file may then be the last copy, so it gets another name and the job goes on.

use super::base::BaseSnapshot;
use super::{file_error, forks};
use crate::error::CliError;
use crate::subtree::continuity::{Continuity, NodeStamp};
use falconer_runtime::logging::stderr_line;
use falconer_tree::path;
use falconer_zookeeper::ZkTree;
use std::path::{Path, PathBuf};

/// Call before the snapshot `new` of a Falconer server replaces `file`.
pub(super) fn keep_unless_older(file: &Path, new: &BaseSnapshot) -> Result<(), CliError> {
    let Some(old) = open_existing(file) else {
        return Ok(());
    };
    if old.cluster != new.cluster {
        return keep(file, "it is a backup of another ensemble");
    }
    if old.position.zxid > new.position.zxid {
        let why = format!("it has a later state, at zxid {}", old.position.zxid);
        return keep(file, &why);
    }
    match forks::find(&old, new) {
        Ok(None) => Ok(()),
        Ok(Some(why)) => keep(file, &format!("the server has been restored since ({why})")),
        Err(error) => keep(file, &format!("it cannot be compared ({error})")),
    }
}

/// Call before a copy of `new` replaces `file`. Such a copy has no cluster id, so the nodes are
/// compared.
pub(super) fn keep_unless_continued(file: &Path, new: &ZkTree) -> Result<(), CliError> {
    let Some(old) = open_existing(file) else {
        return Ok(());
    };
    let state = match old.load(|_| ()) {
        Ok(state) => state,
        Err(error) => return keep(file, &format!("it cannot be compared ({error})")),
    };
    let mut waiting = Vec::from_iter(state.find(path::ROOT));
    let mut continuity = Continuity::default();
    while let Some(node) = waiting.pop() {
        waiting.extend(node.child_nodes());
        let path = node.path();
        let earlier = NodeStamp::of(&node.stat());
        continuity.on_earlier_node(earlier);
        // A copy has its own membership node.
        if let Some(later) = new.node(&path).filter(|_| path != path::CONFIG) {
            continuity.compare(&path, earlier, NodeStamp::of_persisted(&later.stat));
        }
    }
    match continuity.finish() {
        Ok(()) => Ok(()),
        Err(why) => keep(file, &format!("the source does not continue it ({why})")),
    }
}

/// Returns `None` if `file` is not a full backup.
fn open_existing(file: &Path) -> Option<BaseSnapshot> {
    BaseSnapshot::open(file).ok()
}

fn keep(file: &Path, why: &str) -> Result<(), CliError> {
    let kept = (1..)
        .map(|number| kept_name(file, number))
        .find(|name| name.symlink_metadata().is_err())
        .expect("a directory has a free name");
    std::fs::rename(file, &kept).map_err(file_error(&kept))?;
    stderr_line!(
        "warning: the previous {} is kept as {}, because {why}",
        file.display(),
        kept.display()
    );
    Ok(())
}

fn kept_name(file: &Path, number: u64) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(format!(".kept-{number}"));
    name.into()
}
