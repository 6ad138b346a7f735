//! A report as a list of blocks, and its forms as Markdown and as HTML.

use crate::report::html::{page, section, table};
use falconer_host::table::markdown_table;
use maud::{Html, html};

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
    Chart(&'static str, Html),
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
    let body = html! {
        @for block in blocks {
            @match block {
                Block::Title(text) => h1 { (inline(text)) },
                Block::Heading(text) => h2.part { (inline(text)) },
                Block::Text(text) => p.text { (inline(text)) },
                Block::List(items) => ul { @for item in items { li { (inline(item)) } } },
                Block::Note(lines) => p.text.quiet {
                    @for (at, line) in lines.iter().enumerate() {
                        @if at > 0 { br; }
                        (inline(line))
                    }
                },
                Block::Table(rows) => section { (table(rows)) },
                Block::Chart(caption, svg) => (section(caption, svg)),
            }
        }
    };
    page("falconer-loadgen scale", body)
}

fn inline(text: &str) -> Html {
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 0 { (part) } @else { code { (part) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_html_has_charts_and_it_escapes_text() {
        let blocks = [
            Block::Title("<script>".into()),
            Block::Chart("Rates", html! { svg {} }),
            Block::List(vec!["run `a<b`".into(), "wait".into()]),
        ];
        assert_eq!(markdown(&blocks), "# <script>\n\n* run `a<b`\n* wait\n");

        let page = html(&blocks);
        assert!(page.contains("<svg>") && !page.contains("<script>"));
        assert!(page.contains("<li>run <code>a&lt;b</code></li><li>wait"));
    }
}
