//! A report as a list of blocks, and its forms as Markdown and as HTML.

use crate::report::chart::escape;
use crate::report::html::{page, section, table};
use falconer_host::table::markdown_table;

/// A part of a report. Text may have code between backticks.
pub(super) enum Block {
    Title(String),
    Heading(String),
    Text(String),
    List(Vec<String>),
    /// Lines of secondary importance.
    Note(Vec<String>),
    /// The first row is the header.
    Table(Vec<Vec<String>>),
    /// A caption and an SVG, which only the HTML has.
    Chart(&'static str, String),
}

impl Block {
    pub(super) fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Block {
        let header = header.iter().map(|cell| cell.to_string()).collect();
        Block::Table([header].into_iter().chain(rows).collect())
    }
}

pub(super) fn markdown(blocks: &[Block]) -> String {
    let block = |block: &Block| match block {
        Block::Title(text) => Some(format!("# {text}\n")),
        Block::Heading(text) => Some(format!("## {text}\n")),
        Block::Text(text) => Some(format!("{text}\n")),
        Block::List(items) => Some(format!("* {}\n", items.join("\n* "))),
        Block::Note(lines) => Some(lines.join("\n") + "\n"),
        Block::Table(rows) => Some(markdown_table(rows)),
        Block::Chart(..) => None,
    };
    let parts: Vec<String> = blocks.iter().filter_map(block).collect();
    parts.join("\n")
}

pub(super) fn html(blocks: &[Block]) -> String {
    let mut body = String::new();
    for block in blocks {
        match block {
            Block::Title(text) => body += &format!("<h1>{}</h1>", inline(text)),
            Block::Heading(text) => body += &format!("<h2 class=\"part\">{}</h2>", inline(text)),
            Block::Text(text) => body += &format!("<p class=\"text\">{}</p>", inline(text)),
            Block::List(items) => body += &format!("<ul><li>{}</ul>", joined(items, "<li>")),
            Block::Note(lines) => {
                body += &format!("<p class=\"text quiet\">{}</p>", joined(lines, "<br>"));
            }
            Block::Table(rows) => body += &format!("<section>{}</section>", table(rows)),
            Block::Chart(caption, svg) => section(&mut body, caption, svg),
        }
    }
    page("falconer-loadgen scale", &body)
}

fn joined(lines: &[String], tag: &str) -> String {
    let lines: Vec<String> = lines.iter().map(|line| inline(line)).collect();
    lines.join(tag)
}

fn inline(text: &str) -> String {
    let part = |(at, part): (usize, &str)| match at % 2 {
        0 => escape(part),
        _ => format!("<code>{}</code>", escape(part)),
    };
    text.split('`').enumerate().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_html_has_charts_and_it_escapes_text() {
        let blocks = [
            Block::Title("<script>".into()),
            Block::Chart("Rates", "<svg></svg>".into()),
            Block::List(vec!["run `a<b`".into(), "wait".into()]),
        ];
        assert_eq!(markdown(&blocks), "# <script>\n\n* run `a<b`\n* wait\n");

        let page = html(&blocks);
        assert!(page.contains("<svg>") && !page.contains("<script>"));
        assert!(page.contains("<li>run <code>a&lt;b</code><li>wait"));
    }
}
