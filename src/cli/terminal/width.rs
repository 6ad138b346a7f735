//! Fits text and tables to the width of the terminal. Output to a pipe or a file has no width and
//! keeps one line per row or message, because programs parse it.

use falconer_host::table::aligned;

/// The number of columns that a line may fill.
#[derive(Clone, Copy)]
pub(crate) struct LineWidth(usize);

impl LineWidth {
    pub(crate) const UNLIMITED: LineWidth = LineWidth(usize::MAX);

    /// Returns the width of standard output.
    pub(crate) fn of_stdout() -> LineWidth {
        match rustix::termios::tcgetwinsize(std::io::stdout()) {
            Ok(size) if size.ws_col > 0 => LineWidth(size.ws_col.into()),
            _ => LineWidth::UNLIMITED,
        }
    }

    fn fits(self, line: &str) -> bool {
        line.chars().count() <= self.0
    }

    /// Breaks `text`, which starts in column `indent`, into lines that all start there. Words and
    /// commands in backticks stay whole, so that they can be copied. `text` must be escaped.
    pub(crate) fn wrap(self, text: &str, indent: usize) -> String {
        let room = LineWidth(self.0.saturating_sub(indent));
        let mut lines = Vec::new();
        let mut line = String::new();
        for word in words(text) {
            let fits_here = room.fits(format!("{line}{word}").trim_end());
            if !fits_here && room.fits(word.trim_end()) {
                lines.push(line.trim_end().to_owned());
                line.clear();
            }
            line += word;
        }
        lines.push(line);
        lines.join(&format!("\n{:indent$}", ""))
    }

    /// Formats rows of equal length, of which the first is the header, as one table. If that is too
    /// wide, divides the columns among several tables that all repeat the first column. Escapes the
    /// cells.
    pub(crate) fn tables(self, rows: &[Vec<String>]) -> Vec<Vec<String>> {
        let columns = rows.first().map_or(0, Vec::len);
        let table = |start: usize, end: usize| {
            let cells = |row: &Vec<String>| [&row[..1], &row[start..end]].concat();
            aligned(&rows.iter().map(cells).collect::<Vec<_>>())
        };
        let mut tables = Vec::new();
        let mut start = 1;
        while start < columns {
            let fits = |end: &usize| table(start, *end).iter().all(|line| self.fits(line));
            let end = (start + 1..=columns).rev().find(fits).unwrap_or(start + 1);
            tables.push(table(start, end));
            start = end;
        }
        tables
    }

    /// Returns the lines of [`LineWidth::tables`], with an empty line between two tables.
    pub(crate) fn table_lines(self, rows: &[Vec<String>]) -> Vec<String> {
        self.tables(rows).join(&String::new())
    }
}

/// Splits `text` after each space that is not between backticks.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    text.split_inclusive(move |c: char| {
        is_quoted ^= c == '`';
        c == ' ' && !is_quoted
    })
}
