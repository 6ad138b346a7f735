//! Replaces the attributes `from_env` and `incl` by the content that they refer to.

use super::element::{DEPTH_MAX, Element};
use super::{files, syntax};
use falconer_client::config::error::ConfigError;
use std::path::PathBuf;

/// The [`Element::weight`] that references may insert, beyond that of the file of includes. Content
/// that refers to other content twice would otherwise double at each level.
const REPEATED_WEIGHT_MAX: usize = 1 << 20;

/// Resolves the references of one configuration.
pub(super) struct References {
    includes_file: PathBuf,
    /// The content of that file, once an element has referred to it.
    includes: Option<Element>,
    weight_left: usize,
}

impl References {
    pub(super) fn new(includes_file: PathBuf) -> References {
        References {
            includes_file,
            includes: None,
            weight_left: REPEATED_WEIGHT_MAX,
        }
    }

    /// Returns what stands in place of `element` once its references are resolved. Its own content
    /// is the default for a missing one.
    pub(super) fn substitute(
        &mut self,
        mut element: Element,
        depth: usize,
    ) -> Result<Vec<Element>, ConfigError> {
        if let Some(attribute) = ["from_zk", "encrypted_by"]
            .into_iter()
            .find(|attribute| element.has(attribute))
        {
            return Err(element.refusal(&format!(
                "uses {attribute}, which Falconer does not support; use from_env"
            )));
        }
        if depth > DEPTH_MAX {
            return Err(element.refusal("is nested too deeply, or includes itself"));
        }
        match self.look_up(&element)? {
            Some((Some(content), _)) => self.insert(content, &mut element)?,
            Some((None, _)) if element.has("optional") => return Ok(Vec::new()),
            Some((None, source)) if element.is_empty() => {
                return Err(element.refusal(&format!("needs {source}, which is missing")));
            }
            _ => {}
        }
        for child in std::mem::take(&mut element.children) {
            element.children.extend(self.substitute(child, depth + 1)?);
        }
        Ok(if element.name == "include" {
            element.children
        } else {
            vec![element]
        })
    }

    /// If `element` has a reference, returns the content that was found and a description of its
    /// source.
    fn look_up(
        &mut self,
        element: &Element,
    ) -> Result<Option<(Option<Element>, String)>, ConfigError> {
        if let Some(variable) = element.attributes.get("from_env") {
            let source = format!("the environment variable {variable}");
            return Ok(Some((from_environment(variable, element)?, source)));
        }
        let Some(name) = element.attributes.get("incl") else {
            return Ok(None);
        };
        let source = format!("<{name}> in {}", self.includes_file.display());
        Ok(Some((self.included(name)?, source)))
    }

    fn included(&mut self, name: &str) -> Result<Option<Element>, ConfigError> {
        if self.includes.is_none() && self.includes_file.exists() {
            let includes = files::parse(&self.includes_file)?;
            self.weight_left += includes.weight();
            self.includes = Some(includes);
        }
        let found = self.includes.as_ref().and_then(|includes| {
            name.split(['/', '.'])
                .try_fold(includes, |parent, name| parent.child(name))
        });
        Ok(found.cloned())
    }

    fn insert(&mut self, content: Element, element: &mut Element) -> Result<(), ConfigError> {
        let Some(left) = self.weight_left.checked_sub(content.weight()) else {
            return Err(element.refusal("repeats too much content through incl or from_env"));
        };
        self.weight_left = left;
        if element.has("replace") {
            element.children.clear();
        }
        element.text = content.text;
        element.children.extend(content.children);
        Ok(())
    }
}

fn from_environment(variable: &str, element: &Element) -> Result<Option<Element>, ConfigError> {
    let Ok(value) = std::env::var(variable) else {
        return Ok(None);
    };
    let text = format!("<clickhouse>{value}</clickhouse>");
    match syntax::xml(&text, &|_| element.place.clone()) {
        Ok(content) => Ok(Some(content)),
        // The parser's message could quote a password.
        Err(_) => Err(element.refusal(&format!(
            "needs {variable} to be valid XML text: write & as &amp; and < as &lt;"
        ))),
    }
}
