//! Parses ClickHouse's XML and YAML into elements. In YAML, `@name` is an attribute, `#text` is the
//! text, and a list repeats its key.

use super::element::{DEPTH_MAX, Element};
use super::entities;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use saphyr_parser::{Event, Parser, ScalarStyle};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

const ROOTS: [&str; 2] = ["clickhouse", "yandex"];
/// The text that XML entities may stand for in all, beyond the size of the file.
const ENTITY_BYTES_MAX: usize = 64 << 10;
/// The number of YAML events that aliases may repeat in all. A scalar counts once more for each
/// [`EVENT_BYTES`] of its text.
const ALIASED_EVENTS_MAX: usize = 10_000;
const EVENT_BYTES: usize = 256;
/// Each item of a list repeats its key. YAML has the same limit for a key that no question mark
/// precedes.
const KEY_BYTES_MAX: usize = 1024;

fn error(place: ConfigLocation, what: impl Into<String>) -> ConfigError {
    ConfigError::Syntax {
        place,
        what: what.into(),
    }
}

fn check_depth(depth: usize, place: &ConfigLocation) -> Result<(), ConfigError> {
    if depth > DEPTH_MAX {
        Err(error(
            place.clone(),
            format!("nested more than {DEPTH_MAX} levels deep"),
        ))
    } else {
        Ok(())
    }
}

/// `locate` maps a line number to its location.
pub(super) fn xml(
    text: &str,
    locate: &dyn Fn(usize) -> ConfigLocation,
) -> Result<Element, ConfigError> {
    if entities::expanded_bytes(text) > text.len() + ENTITY_BYTES_MAX {
        return Err(error(
            locate(1),
            "invalid XML: an entity is recursive or repeats too much",
        ));
    }
    let options = roxmltree::ParsingOptions {
        allow_dtd: true,
        // As in ClickHouse, an external entity is not read and stands for nothing.
        entity_resolver: Some(&|_, _| Ok(Some(""))),
        ..roxmltree::ParsingOptions::default()
    };
    let document = roxmltree::Document::parse_with_options(text, options).map_err(|cause| {
        error(
            locate(cause.pos().row as usize),
            format!("invalid XML: {}", xml_problem(&cause)),
        )
    })?;
    let line_ends: Vec<usize> = text.match_indices('\n').map(|(at, _)| at).collect();
    let root = xml_element(
        document.root_element(),
        &|at| locate(1 + line_ends.partition_point(|end| *end < at)),
        0,
    )?;
    if !ROOTS.contains(&root.name.as_str()) {
        return Err(error(
            root.place,
            format!(
                "the root element is <{}>, but must be <clickhouse>",
                root.name
            ),
        ));
    }
    Ok(root)
}

/// Describes an error without the text that caused it, which may be part of a secret.
fn xml_problem(cause: &roxmltree::Error) -> String {
    use roxmltree::Error::*;
    let (what, at) = match cause {
        UnknownEntityReference(_, at) | EntityResolver(at, _) => {
            ("unknown entity reference; write & as &amp;", at)
        }
        UnexpectedCloseTag(.., at) => ("the closing tag does not match the open element", at),
        DuplicatedNamespace(_, at) | UnknownNamespace(_, at) => {
            ("unknown or repeated namespace prefix", at)
        }
        DuplicatedAttribute(_, at) => ("repeated attribute", at),
        NonXmlChar(_, at) | InvalidChar(.., at) | InvalidChar2(.., at) => {
            ("unexpected character", at)
        }
        other => return other.to_string(),
    };
    format!("{what} at {at}")
}

fn xml_element(
    node: roxmltree::Node<'_, '_>,
    locate: &dyn Fn(usize) -> ConfigLocation,
    depth: usize,
) -> Result<Element, ConfigError> {
    let place = locate(node.range().start);
    check_depth(depth, &place)?;
    let children = node
        .children()
        .filter(roxmltree::Node::is_element)
        .map(|child| xml_element(child, locate, depth + 1));
    Ok(Element {
        name: node.tag_name().name().into(),
        attributes: node
            .attributes()
            .map(|attribute| (attribute.name().into(), attribute.value().into()))
            .collect(),
        text: node
            .children()
            .filter(roxmltree::Node::is_text)
            .filter_map(|part| part.text())
            .collect::<String>()
            .trim()
            .into(),
        children: children.collect::<Result<_, _>>()?,
        place,
    })
}

pub(super) fn yaml(text: &str, file: &Path) -> Result<Element, ConfigError> {
    let mut events = yaml_events(text, file)?.into_iter();
    let empty = Element::new(ROOTS[0], ConfigLocation::line(file, 1));
    let Some((first, _)) = events.next() else {
        return Ok(empty);
    };
    let is_list = matches!(first, Event::SequenceStart(..));
    let root = yaml_value(&empty, first, &mut events, 0)?
        .pop()
        .filter(|root| !is_list && root.text.is_empty());
    let mut root =
        root.ok_or_else(|| error(empty.place, "invalid YAML: expected keys with values"))?;
    if let Some((_, place)) = events.next() {
        return Err(error(place, "invalid YAML: expected one document"));
    }
    Ok(
        if matches!(&root.children[..], [only] if ROOTS.contains(&only.name.as_str())) {
            root.children.remove(0)
        } else {
            root
        },
    )
}

type LocatedEvent<'a> = (Event<'a>, ConfigLocation);

fn event_weight((event, _): &LocatedEvent<'_>) -> usize {
    if let Event::Scalar(text, ..) = event {
        1 + text.len() / EVENT_BYTES
    } else {
        1
    }
}

/// Returns the scalars and the starts and ends of collections, with each alias replaced by the
/// events of its anchor.
fn yaml_events<'a>(text: &'a str, file: &Path) -> Result<Vec<LocatedEvent<'a>>, ConfigError> {
    let mut events = Vec::new();
    let mut open = Vec::new();
    let mut anchors = BTreeMap::<usize, Range<usize>>::new();
    let mut aliased = 0;
    for parsed in Parser::new_from_str(text) {
        let (event, span) = parsed.map_err(|cause| {
            // This message goes on to quote the character, which may be part of a secret.
            let what = Some("unexpected character")
                .filter(|start| cause.info().starts_with(start))
                .unwrap_or(cause.info());
            error(
                ConfigLocation::line(file, cause.marker().line()),
                format!("invalid YAML: {what}"),
            )
        })?;
        let place = ConfigLocation::line(file, span.start.line());
        let index = events.len();
        match event {
            Event::Scalar(_, _, anchor, _) => anchors.extend([(anchor, index..index + 1)]),
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, index))
            }
            Event::SequenceEnd | Event::MappingEnd => {
                anchors.extend(open.pop().map(|(anchor, start)| (anchor, start..index + 1)))
            }
            Event::Alias(anchor) => {
                let range = anchors.get(&anchor).filter(|range| {
                    aliased += events[(*range).clone()]
                        .iter()
                        .map(event_weight)
                        .sum::<usize>();
                    aliased <= ALIASED_EVENTS_MAX
                });
                let range = range.ok_or_else(|| {
                    error(
                        place,
                        "invalid YAML: an alias is recursive or repeats too much",
                    )
                })?;
                events.extend_from_within(range.clone());
                continue;
            }
            _ => continue,
        }
        events.push((event, place));
    }
    Ok(events)
}

/// Reads the value that starts with `first` as copies of the empty element `key`: one, or one per
/// item of a list.
fn yaml_value<'a>(
    key: &Element,
    first: Event<'a>,
    events: &mut impl Iterator<Item = LocatedEvent<'a>>,
    depth: usize,
) -> Result<Vec<Element>, ConfigError> {
    check_depth(depth, &key.place)?;
    let mut element = key.clone();
    match first {
        Event::Scalar(text, ScalarStyle::Plain, ..) if matches!(&*text, "~" | "null") => {}
        Event::Scalar(text, ..) => element.text = text.trim().into(),
        Event::SequenceStart(..) => {
            let mut items = Vec::new();
            while let Some((first, place)) = events
                .next()
                .filter(|(event, _)| *event != Event::SequenceEnd)
            {
                items.extend(yaml_value(
                    &Element::new(&key.name, place),
                    first,
                    events,
                    depth + 1,
                )?);
            }
            return Ok(items);
        }
        _ => {
            while let Some((name, place)) = events
                .next()
                .filter(|(event, _)| *event != Event::MappingEnd)
            {
                let (Event::Scalar(name, ..), Some((first, _))) = (name, events.next()) else {
                    return Err(error(place, "invalid YAML: a key must be a name"));
                };
                if name.len() > KEY_BYTES_MAX {
                    return Err(error(
                        place,
                        format!("invalid YAML: a key is longer than {KEY_BYTES_MAX} bytes"),
                    ));
                }
                for child in yaml_value(&Element::new(&name, place), first, events, depth + 1)? {
                    match name.strip_prefix('@') {
                        Some(attribute) => {
                            element.attributes.extend([(attribute.into(), child.text)])
                        }
                        None if name == "#text" => element.text = child.text,
                        None => element.children.push(child),
                    }
                }
            }
        }
    }
    Ok(vec![element])
}
