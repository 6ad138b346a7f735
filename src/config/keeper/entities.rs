//! Measures how much text the entities of an XML document stand for, before the parser expands
//! them. The parser limits their nesting, but not the total.

use std::collections::BTreeMap;

/// The parser refuses entities that are nested more deeply.
const NESTING_MAX: usize = 10;

/// Returns an upper bound on the bytes that replace the entity references in `text`.
pub(super) fn expanded_bytes(text: &str) -> usize {
    let mut sizes = BTreeMap::new();
    for _ in 0..NESTING_MAX {
        let mut deeper = BTreeMap::new();
        for (name, value) in declarations(text) {
            let size = value.len().saturating_add(referenced_bytes(value, &sizes));
            let largest = deeper.entry(name).or_default();
            *largest = size.max(*largest);
        }
        sizes = deeper;
    }
    referenced_bytes(text, &sizes)
}

/// Returns the name and value of each internal entity, including those in comments.
fn declarations(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.match_indices("<!ENTITY").filter_map(|(at, keyword)| {
        let rest = text[at + keyword.len()..].strip_prefix(char::is_whitespace)?;
        let rest = rest.trim_start().trim_start_matches('%').trim_start();
        let (name, rest) = rest.split_once(char::is_whitespace)?;
        let rest = rest.trim_start();
        let quote = rest.chars().next().filter(|c| ['"', '\''].contains(c))?;
        let (value, _) = rest[1..].split_once(quote)?;
        Some((name, value))
    })
}

fn referenced_bytes(text: &str, sizes: &BTreeMap<&str, usize>) -> usize {
    text.split('&')
        .skip(1)
        .filter_map(|reference| sizes.get(reference.split_once(';')?.0))
        .fold(0, |sum, size| sum.saturating_add(*size))
}
