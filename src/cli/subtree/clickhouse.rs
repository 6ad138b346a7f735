//! Keeps the commands that copy through a client session away from ClickHouse's trees. Such a copy
//! has new versions and times, and a replicated table takes its schema version from a node's.

use crate::error::CliError;

/// Fails if `path` is at or below the node that every replicated table has.
pub(crate) fn check_not_clickhouse(path: &str) -> Result<(), CliError> {
    if !path.split('/').any(|name| name == "block_numbers") {
        return Ok(());
    }
    Err(CliError::Failed(format!(
        "the source looks like ClickHouse's tree, because it has {path}. A copy resets the \
         versions and times that replicated tables depend on: use `falconer mirror SERVER/ \
         --to-backup FILE` and `falconer restore` instead. To copy it anyway, use --reset-versions"
    )))
}
