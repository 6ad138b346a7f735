//! Paths with placeholders, as a workload file writes them: `/tables/{actor}/log/log-{n+200:10}`.

use crate::content::{XorShiftRng, validate_zipf};
use serde::Deserialize;
use std::fmt::Write;

#[derive(Clone, PartialEq, Debug)]
enum Placeholder {
    Actor,
    /// The number of times that the actor has completed the task, plus a constant.
    Run(u32),
    Choice(Choice),
    /// The path or the choice that has this name.
    Saved(String),
    /// The version that the step which saved this name has seen.
    Version(String),
}

/// One of a range of numbers.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Choice {
    name: Option<String>,
    first: u32,
    pub count: u32,
    pub zipf: Option<f64>,
}

/// How a number is written.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Format {
    /// The minimum number of digits.
    Digits(u8),
    Uuid,
    Hash,
}

enum Saved {
    Number(u64),
    Node(String, Option<i32>),
}

/// The values of the placeholders for one actor in one run of a task.
#[derive(Default)]
pub(crate) struct Scope {
    pub actor: u32,
    pub run: u64,
    saved: Vec<(String, Saved)>,
    /// The last UUID and its number, because most paths of an actor repeat it.
    uuid: Option<(u64, String)>,
}

impl Scope {
    pub(crate) fn of(actor: u32) -> Scope {
        Scope {
            actor,
            ..Scope::default()
        }
    }

    pub(crate) fn begin_run(&mut self, run: u64) {
        self.run = run;
        self.saved.clear();
    }

    pub(crate) fn save(&mut self, name: &str, path: &str, version: Option<i32>) {
        self.saved
            .push((name.into(), Saved::Node(path.into(), version)));
    }

    fn find(&self, name: &str) -> Option<&Saved> {
        let (_, saved) = self.saved.iter().rfind(|(other, _)| other == name)?;
        Some(saved)
    }

    fn write(&mut self, out: &mut String, number: u64, format: Format) {
        match format {
            Format::Digits(digits) => {
                write!(out, "{number:0width$}", width = digits.into()).expect("a string has room")
            }
            Format::Hash => out.push_str(&hash(self.actor, number as u32)),
            Format::Uuid => {
                self.uuid.take_if(|(last, _)| *last != number);
                *out += &self
                    .uuid
                    .get_or_insert_with(|| (number, uuid(number as u32)))
                    .1;
            }
        }
    }
}

/// Returns a UUID that looks random and differs for each number.
pub(crate) fn uuid(number: u32) -> String {
    let mut rng = XorShiftRng::new(number.into());
    let [a, b, c] = [(); 3].map(|()| rng.draw());
    let (b_high, b_low) = (b >> 16, b as u16);
    let (c_high, c_low) = (c >> 16, c as u16);
    format!("{a:08x}-{b_high:04x}-{b_low:04x}-{c_high:04x}-{c_low:04x}{number:08x}")
}

/// Returns a 128-bit hash of both numbers, as ClickHouse writes one.
pub(crate) fn hash(owner: u32, number: u32) -> String {
    let mut rng = XorShiftRng::new(u64::from(owner) << 32 | u64::from(number));
    let [high, low] = [(); 2].map(|()| u64::from(rng.draw()) << 32 | u64::from(rng.draw()));
    format!("{high}_{low}")
}

#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Template {
    pub text: String,
    /// Each placeholder with the text before it.
    parts: Vec<(String, Placeholder, Format)>,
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
                     {{n+5}}, {{0..99:4}}, {{NAME=0..99 zipf 0.99}} or {{NAME}}"
                )
            };
            let (placeholder, format) = parse_placeholder(inner).ok_or_else(expected)?;
            if let Placeholder::Choice(choice) = &placeholder {
                choice.zipf.map_or(Ok(()), validate_zipf)?;
            }
            parts.push((before.into(), placeholder, format));
            rest = after;
        }
        Ok(Template {
            end: rest.into(),
            parts,
            text,
        })
    }
}

fn parse_placeholder(text: &str) -> Option<(Placeholder, Format)> {
    let (name, format) = text.split_once(':').unwrap_or((text, "0"));
    let placeholder = match (name, name.strip_prefix("n+"), name.strip_suffix(".version")) {
        ("actor", ..) => Placeholder::Actor,
        ("n", ..) => Placeholder::Run(0),
        (_, Some(offset), _) => Placeholder::Run(offset.parse().ok()?),
        (_, _, Some(name)) => Placeholder::Version(name.into()),
        _ if name.contains("..") => Placeholder::Choice(parse_choice(name)?),
        _ => Placeholder::Saved(parse_name(name)?),
    };
    let format = match format {
        "uuid" => Format::Uuid,
        "hash" => Format::Hash,
        digits => Format::Digits(digits.parse().ok()?),
    };
    Some((placeholder, format))
}

fn parse_name(text: &str) -> Option<String> {
    let is_reserved = matches!(text, "actor" | "n");
    (text.starts_with(char::is_alphabetic) && !is_reserved).then(|| text.into())
}

fn parse_choice(text: &str) -> Option<Choice> {
    let (name, text) = match text.split_once('=') {
        Some((name, text)) => (Some(parse_name(name)?), text),
        None => (None, text),
    };
    let (range, zipf) = match text.split_once(" zipf ") {
        Some((range, exponent)) => (range, Some(exponent.parse().ok()?)),
        None => (text, None),
    };
    let (first, last) = range.split_once("..")?;
    let first = first.parse().ok()?;
    let count = last
        .parse::<u32>()
        .ok()?
        .checked_sub(first)?
        .checked_add(1)?;
    Some(Choice {
        name,
        first,
        count,
        zipf,
    })
}

impl Template {
    /// Replaces `out` with the text. `choose` returns a number below the choice's count. Returns
    /// `None` if a name has no value.
    pub(crate) fn fill(
        &self,
        out: &mut String,
        scope: &mut Scope,
        mut choose: impl FnMut(&Choice) -> u32,
    ) -> Option<()> {
        out.clear();
        for (before, placeholder, format) in &self.parts {
            out.push_str(before);
            let number = match placeholder {
                Placeholder::Actor => scope.actor.into(),
                Placeholder::Run(offset) => scope.run + u64::from(*offset),
                Placeholder::Choice(choice) => {
                    let number = u64::from(choice.first + choose(choice));
                    let named = |name| (name, Saved::Number(number));
                    scope.saved.extend(choice.name.clone().map(named));
                    number
                }
                Placeholder::Saved(name) => match scope.find(name)? {
                    Saved::Number(number) => *number,
                    Saved::Node(path, _) => {
                        out.push_str(path);
                        continue;
                    }
                },
                Placeholder::Version(name) => match scope.find(name)? {
                    Saved::Node(_, version) => u64::try_from((*version)?).ok()?,
                    Saved::Number(_) => return None,
                },
            };
            scope.write(out, number, *format);
        }
        out.push_str(&self.end);
        Some(())
    }

    fn placeholders(&self) -> impl Iterator<Item = &Placeholder> {
        self.parts.iter().map(|(_, placeholder, _)| placeholder)
    }

    pub(crate) fn has_actor(&self) -> bool {
        self.placeholders().any(|one| *one == Placeholder::Actor)
    }

    /// Returns the number of texts that the choices allow.
    pub(crate) fn combinations(&self) -> u64 {
        self.placeholders().fold(1, |count, one| match one {
            Placeholder::Choice(choice) => count.saturating_mul(choice.count.into()),
            _ => count,
        })
    }

    /// Returns combination `index`, in which the last choice varies fastest. Returns `None` if a
    /// placeholder has a value only within a task.
    pub(crate) fn combination(&self, actor: u32, index: u64) -> Option<String> {
        if self
            .placeholders()
            .any(|one| matches!(one, Placeholder::Run(_)))
        {
            return None;
        }
        let mut text = String::new();
        let mut place = self.combinations();
        self.fill(&mut text, &mut Scope::of(actor), |choice| {
            place /= u64::from(choice.count);
            (index / place % u64::from(choice.count)) as u32
        })?;
        Some(text)
    }

    /// Returns the beginning of the text, if it names an ancestor that differs for each actor and
    /// depends on nothing else.
    pub(crate) fn actor_directory(&self) -> Option<&str> {
        let (before, first, _) = self.parts.first()?;
        let end = before.len() + self.text[before.len()..].find('/')?;
        let directory = &self.text[..end];
        (*first == Placeholder::Actor && directory.matches('{').count() == 1).then_some(directory)
    }
}
