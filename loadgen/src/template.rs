//! Paths with placeholders, as a workload file writes them: `/tables/{actor}/log/log-{n+200:10}`.

use serde::Deserialize;
use std::fmt::Write;

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Placeholder {
    Actor,
    /// The number of times that the actor has completed the task, plus a constant.
    Run(u32),
    /// An inclusive range of numbers.
    Range(u32, u32),
    /// The path that an earlier step has saved under this name.
    Saved(String),
}

/// The value of a placeholder.
pub(crate) enum Value<'a> {
    Number(u64),
    Text(&'a str),
}

#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Template {
    pub text: String,
    /// Each placeholder with the text before it and its minimum number of digits.
    parts: Vec<(String, Placeholder, usize)>,
    end: String,
}

impl TryFrom<String> for Template {
    type Error = String;

    fn try_from(text: String) -> Result<Template, String> {
        let mut parts = Vec::new();
        let mut rest = text.as_str();
        while let Some((before, after)) = rest.split_once('{') {
            let (inner, after) = after
                .split_once('}')
                .ok_or_else(|| format!("{text}: a {{ is not closed"))?;
            let expected = || {
                format!(
                    "{text}: invalid placeholder {{{inner}}}; expected one like {{actor}}, \
                     {{n+5}}, {{0..99:4}} or {{NAME}}"
                )
            };
            let (placeholder, digits) = parse_placeholder(inner).ok_or_else(expected)?;
            parts.push((before.into(), placeholder, digits));
            rest = after;
        }
        Ok(Template {
            end: rest.into(),
            parts,
            text,
        })
    }
}

fn parse_placeholder(text: &str) -> Option<(Placeholder, usize)> {
    let (name, digits) = text.split_once(':').unwrap_or((text, "0"));
    let placeholder = match (name, name.strip_prefix("n+"), name.split_once("..")) {
        ("actor", ..) => Placeholder::Actor,
        ("n", ..) => Placeholder::Run(0),
        (_, Some(offset), _) => Placeholder::Run(offset.parse().ok()?),
        (_, _, Some((first, last))) => {
            let first = first.parse().ok()?;
            let last = last.parse().ok()?;
            (first <= last && last < u32::MAX).then_some(Placeholder::Range(first, last))?
        }
        _ => name
            .starts_with(char::is_alphabetic)
            .then(|| Placeholder::Saved(name.into()))?,
    };
    Some((placeholder, digits.parse::<u8>().ok()?.into()))
}

impl Template {
    pub(crate) fn placeholders(&self) -> impl Iterator<Item = &Placeholder> {
        self.parts.iter().map(|(_, placeholder, _)| placeholder)
    }

    /// Replaces `out` with the text. `value` is called for each placeholder in turn.
    pub(crate) fn fill<'a>(
        &self,
        out: &mut String,
        mut value: impl FnMut(&Placeholder) -> Value<'a>,
    ) {
        out.clear();
        for (before, placeholder, digits) in &self.parts {
            out.push_str(before);
            match value(placeholder) {
                Value::Number(number) => {
                    write!(out, "{number:0digits$}").expect("a string has room")
                }
                Value::Text(text) => out.push_str(text),
            }
        }
        out.push_str(&self.end);
    }
}
