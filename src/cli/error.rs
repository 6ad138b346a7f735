//! Continues a command after errors that affect only one of its arguments.

pub(crate) use falconer_client::blocking::error::CliError;

use falconer_runtime::logging::stderr_line;

/// Calls `act` for each item, continuing after errors that affect only that item. Returns the last
/// error and prints the earlier ones.
pub(crate) fn each<T>(
    items: &[T],
    mut act: impl FnMut(&T) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut failed = None;
    for item in items {
        match act(item) {
            Err(error) if !error.ends_everything() => {
                if let Some(before) = failed.replace(error) {
                    stderr_line!("{before}");
                }
            }
            done => done?,
        }
    }
    failed.map_or(Ok(()), Err)
}
