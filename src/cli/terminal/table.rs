//! Text tables whose cells come from clients or servers.

use falconer_host::escape::Escaped;

/// Formats rows as lines with aligned columns. Escapes the cells.
pub(crate) fn aligned(rows: &[Vec<String>]) -> Vec<String> {
    let rows: Vec<Vec<String>> = rows
        .iter()
        .map(|row| row.iter().map(|cell| Escaped(cell).to_string()).collect())
        .collect();
    falconer_host::table::aligned(&rows)
}
