//! Text tables with aligned columns.

use crate::escape::Escaped;

/// Formats rows as lines, with two spaces between columns.
pub fn aligned(rows: &[Vec<String>]) -> Vec<String> {
    let widths = column_widths(rows);
    rows.iter()
        .map(|row| pad(row, &widths).join("  ").trim_end().to_owned())
        .collect()
}

/// Formats a Markdown table. The first row is the header.
pub fn markdown_table(rows: &[Vec<String>]) -> String {
    let escape_row = |row: &Vec<String>| row.iter().map(|cell| markdown_cell(cell)).collect();
    let rows: Vec<Vec<String>> = rows.iter().map(escape_row).collect();
    let Some((header, body)) = rows.split_first() else {
        return String::new();
    };
    let widths: Vec<usize> = column_widths(&rows)
        .into_iter()
        .take(header.len())
        .map(|width| width.max(3))
        .collect();
    let line = |row: &Vec<String>| format!("| {} |\n", pad(row, &widths).join(" | "));
    let rule: Vec<String> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
    format!(
        "{}|{}|\n{}",
        line(header),
        rule.join("|"),
        body.iter().map(line).collect::<String>()
    )
}

/// Keeps text from ending its cell or its row.
fn markdown_cell(text: &str) -> String {
    let line = Escaped(text).to_string();
    line.replace("\\|", "\\\\|").replace('|', "\\|")
}

fn column_widths(rows: &[Vec<String>]) -> Vec<usize> {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column| {
        rows.iter()
            .filter_map(|row| row.get(column))
            .map(|cell: &String| cell.chars().count())
            .max()
            .unwrap_or(0)
    };
    (0..columns).map(width).collect()
}

fn pad(row: &[String], widths: &[usize]) -> Vec<String> {
    row.iter()
        .zip(widths)
        .map(|(cell, width)| format!("{cell:width$}"))
        .collect()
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
}
