//! The tree of elements that ClickHouse's XML and YAML files both describe, and the rules for
//! merging two trees.

use falconer_client::config::error::{ConfigError, ConfigLocation};
use std::collections::BTreeMap;

/// Attributes that name the source of an element's content.
pub(super) const SOURCES: [&str; 3] = ["from_env", "incl", "from_zk"];
/// A deeper file is assumed to be a mistake.
pub(super) const DEPTH_MAX: usize = 32;
/// The path of each leaf repeats the names of its ancestors, up to this length. No known key is
/// nearly as long.
const NAME_CHARS_MAX: usize = 100;

/// It has no `Debug`, because its text may be a password.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Element {
    pub name: String,
    pub attributes: BTreeMap<String, String>,
    pub text: String,
    pub children: Vec<Element>,
    pub place: ConfigLocation,
}

impl Element {
    pub(super) fn new(name: &str, place: ConfigLocation) -> Element {
        Element {
            name: name.into(),
            attributes: BTreeMap::new(),
            text: String::new(),
            children: Vec::new(),
            place,
        }
    }

    pub(super) fn has(&self, attribute: &str) -> bool {
        self.attributes.contains_key(attribute)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.text.is_empty() && self.children.is_empty()
    }

    /// Estimates the memory of this element and its descendants, in bytes.
    pub(super) fn weight(&self) -> usize {
        let attributes = self.attributes.iter();
        let attributes: usize = attributes
            .map(|(name, value)| name.len() + value.len())
            .sum();
        let children: usize = self.children.iter().map(Element::weight).sum();
        size_of::<Element>() + self.name.len() + self.text.len() + attributes + children
    }

    pub(super) fn child(&self, name: &str) -> Option<&Element> {
        self.children.iter().find(|child| child.name == name)
    }

    pub(super) fn child_mut(&mut self, name: &str) -> Option<&mut Element> {
        self.children.iter_mut().find(|child| child.name == name)
    }

    /// Removes and returns the first element at a dotted path.
    pub(super) fn take(&mut self, path: &str) -> Option<Element> {
        match path.split_once('.') {
            Some((name, rest)) => self.child_mut(name)?.take(rest),
            None => Some(
                self.children
                    .remove(self.children.iter().position(|child| child.name == path)?),
            ),
        }
    }

    pub(super) fn take_all(&mut self, path: &str) -> Vec<Element> {
        std::iter::from_fn(|| self.take(path)).collect()
    }

    /// Returns the descendants without children, each with its dotted path.
    pub(super) fn leaves(&self) -> Vec<(String, &Element)> {
        let mut leaves = Vec::new();
        for child in &self.children {
            leaves.extend(
                child
                    .children
                    .is_empty()
                    .then(|| (child.name.clone(), child)),
            );
            leaves.extend(
                child
                    .leaves()
                    .into_iter()
                    .map(|(path, leaf)| (format!("{:.NAME_CHARS_MAX$}.{path}", child.name), leaf)),
            );
        }
        leaves
    }

    /// Applies an element of a later file. Its n-th child of a kind merges with the n-th of that
    /// kind here, replaces it or removes it.
    pub(super) fn merge(&mut self, later: Element) -> Result<(), ConfigError> {
        if !later.text.is_empty() || SOURCES.iter().any(|source| later.has(source)) {
            self.attributes
                .retain(|name, _| !SOURCES.contains(&name.as_str()));
        }
        self.text = later.text;
        self.place = later.place;
        self.attributes.extend(later.attributes);
        let mut unpaired: Vec<usize> = (0..self.children.len()).collect();
        for child in later.children {
            if child.has("remove") && child.has("replace") {
                return Err(child.refusal("has both the attributes remove and replace"));
            }
            let fresh = Element::new(&child.name, child.place.clone());
            let index = match unpaired
                .iter()
                .position(|index| self.children[*index].is_same_kind(&child))
            {
                Some(found) => unpaired.remove(found),
                None => {
                    self.children.push(fresh.clone());
                    self.children.len() - 1
                }
            };
            if child.has("replace") {
                self.children[index] = fresh;
            }
            self.children[index].merge(child)?;
        }
        self.children.retain(|child| !child.has("remove"));
        Ok(())
    }

    fn is_same_kind(&self, other: &Element) -> bool {
        let identifies = |(name, _): &(&String, &String)| {
            !SOURCES
                .iter()
                .chain(&["replace", "remove"])
                .any(|known| known == name)
        };
        self.name == other.name
            && self
                .attributes
                .iter()
                .filter(identifies)
                .eq(other.attributes.iter().filter(identifies))
    }

    /// Parses the text as ClickHouse parses a boolean.
    pub(super) fn as_bool(&self) -> Result<bool, ConfigError> {
        match self.text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" => Ok(false),
            number => number
                .parse()
                .map(|number: i64| number != 0)
                .map_err(|_| self.bad_value("true or false")),
        }
    }

    pub(super) fn bad_value(&self, allowed: &str) -> ConfigError {
        ConfigError::BadValue {
            place: self.place.clone(),
            key: self.name.clone(),
            value: self.text.clone(),
            allowed: allowed.into(),
        }
    }

    /// Returns an error in which `predicate` follows this element's name.
    pub(super) fn refusal(&self, predicate: &str) -> ConfigError {
        ConfigError::Refused {
            place: self.place.clone(),
            what: format!("{} {predicate}", self.name),
        }
    }
}
