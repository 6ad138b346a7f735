//! What a mirror needs to know about ClickHouse and its Keeper.

use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::path::name;
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use std::sync::Once;

/// The subtree in which Keeper describes itself. A copy would make ClickHouse use features that the target lacks.
pub(super) const KEEPER: &str = "/keeper";

/// Returns true if [`KEEPER`] describes the server, and is not an application's node of that name.
pub(super) fn has_system_nodes(server: &mut ClientConnection) -> Result<bool, CliError> {
    match server.call(&Request::GetChildren2 { path: KEEPER.into(), watch: false }, KEEPER) {
        Err(error) if error.is(Code::NO_NODE) || error.is(Code::NO_AUTH) => Ok(false),
        listing => Ok(listing?.reply().children_and_stat()?.0.iter().any(|name| matches!(&**name, "api_version" | "feature_flags"))),
    }
}

/// Warns once if `path` ends like ClickHouse's default root, or like a node that every replicated table has.
pub(super) fn warn_if_clickhouse(path: &str) {
    static WARNING: Once = Once::new();
    if matches!(name(path), "clickhouse" | "block_numbers") {
        WARNING.call_once(|| {
            stderr_line!(
                "warning: the source looks like ClickHouse's tree. A mirror resets the versions and times that replicated tables \
                 depend on; use `falconer mirror SERVER/ --to-backup FILE` instead"
            );
        });
    }
}
