//! Text tables with aligned columns. Control characters in the cells are escaped, so each row is
//! one line.

use crate::escape::Escaped;
use comfy_table::presets::{ASCII_MARKDOWN, NOTHING};
use comfy_table::{ColumnConstraint, Table, Width};

/// Three characters and the space on either side.
const MARKDOWN_COLUMN_MIN: Width = Width::Fixed(5);

/// Formats rows as lines, with two spaces between columns.
pub fn aligned(rows: &[Vec<String>]) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(NOTHING);
    table.add_rows(rows.iter().map(|row| row.iter().map(Escaped)));
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.lines().map(|line| line.trim_end().into()).collect()
}

/// Formats a Markdown table. The first row is the header.
pub fn markdown_table(rows: &[Vec<String>]) -> String {
    let mut rows = rows
        .iter()
        .map(|row| row.iter().map(|cell| markdown_cell(cell)));
    let Some(header) = rows.next() else {
        return String::new();
    };
    let mut table = Table::new();
    table
        .load_style(ASCII_MARKDOWN)
        .set_header(header)
        .add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_constraint(ColumnConstraint::LowerBoundary(MARKDOWN_COLUMN_MIN));
    }
    format!("{table}\n")
}

/// Keeps text from ending its cell or its row.
fn markdown_cell(text: &str) -> String {
    let line = Escaped(text).to_string();
    line.replace("\\|", "\\\\|").replace('|', "\\|")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_by_characters() {
        let rows =
            [["time", "n"], ["5 µs", "10"], ["1 s", ""]].map(|row| row.map(String::from).to_vec());
        assert_eq!(aligned(&rows), ["time  n", "5 µs  10", "1 s"]);
        assert_eq!(
            markdown_table(&rows),
            "| time | n   |\n|------|-----|\n| 5 µs | 10  |\n| 1 s  |     |\n"
        );
    }

    #[test]
    fn a_cell_stays_in_its_row_and_column() {
        let rows = [
            vec!["a\nb".into(), "|".into()],
            vec!["日本".into(), "x".into()],
            vec!["y".into()],
        ];
        assert_eq!(aligned(&rows), ["a\\nb  |", "日本  x", "y"]);
        assert_eq!(
            markdown_table(&rows[..1]),
            "| a\\nb | \\|  |\n|------|-----|\n"
        );
        assert!(aligned(&[]).is_empty() && markdown_table(&[]).is_empty());
    }

    #[test]
    fn a_huge_cell_is_printed_whole() {
        let rows = [vec!["x".repeat(70_000), "y".into()]];
        assert_eq!(aligned(&rows).concat().matches('x').count(), 70_000);
    }
}
