//! Reads a Keeper configuration as ClickHouse does: the main file, the files in `conf.d` and
//! `NAME.d` in path order, and then the content that `from_env` and `incl` refer to.

use super::element::{DEPTH_MAX, Element};
use super::{SECTIONS, syntax};
use crate::{ConfigError, ConfigLocation, java_properties, read};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io, thread};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DEFAULT_INCLUDES: &str = "/etc/metrika.xml";

/// A main file, and the tree that it and its directories gave when they were read.
#[derive(Clone)]
pub struct KeeperFiles {
    path: PathBuf,
    pub(super) root: Element,
}

impl fmt::Debug for KeeperFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl KeeperFiles {
    /// Whether the file is in one of Keeper's formats. A zoo.cfg may have any name.
    pub(crate) fn recognizes(path: &Path, text: &str) -> bool {
        has_extension(path, &["xml", "yaml", "yml"])
            && !java_properties(text).contains_key("dataDir")
    }

    pub(super) fn read(path: &Path) -> Result<KeeperFiles, ConfigError> {
        let mut root = parse(path)?;
        for file in merged_files(path)? {
            root.merge(parse(&file)?)?;
        }
        let mut includes = PathBuf::from(DEFAULT_INCLUDES);
        if let Some(named) = root
            .take("include_from")
            .map(|named| substitute(named, &includes, 0))
            .transpose()?
            .into_iter()
            .flatten()
            .next()
        {
            includes = named.text.into();
        }
        for section in std::mem::take(&mut root.children) {
            let is_used = SECTIONS.contains(&section.name.as_str()) || section.name == "include";
            root.children.extend(if is_used {
                substitute(section, &includes, 0)?
            } else {
                vec![section]
            });
        }
        Ok(KeeperFiles {
            path: path.into(),
            root,
        })
    }

    /// Starts a thread that calls `on_change` when the files have changed, until it returns false.
    /// Two successive reads must agree, so that a file which is being written is not taken for a
    /// shorter one.
    pub fn watch(self, on_change: impl Fn() -> bool + Send + 'static) -> io::Result<()> {
        let poll = move || {
            let (mut reported, mut previous) = (Ok(self.root.clone()), Ok(self.root));
            loop {
                thread::sleep(POLL_INTERVAL);
                let current = KeeperFiles::read(&self.path)
                    .map(|files| files.root)
                    .map_err(|error| error.to_string());
                if current == previous && current != reported {
                    reported = previous;
                    if !on_change() {
                        return;
                    }
                }
                previous = current;
            }
        };
        thread::Builder::new()
            .name("config".into())
            .spawn(poll)
            .map(drop)
    }
}

fn has_extension(path: &Path, known: &[&str]) -> bool {
    path.extension().is_some_and(|extension| {
        known
            .iter()
            .any(|known| extension.eq_ignore_ascii_case(known))
    })
}

fn parse(file: &Path) -> Result<Element, ConfigError> {
    let text = read(file)?;
    if has_extension(file, &["yaml", "yml"]) {
        syntax::yaml(&text, file)
    } else {
        syntax::xml(&text, &|line| ConfigLocation::line(file, line))
    }
}

fn merged_files(main: &Path) -> Result<BTreeSet<PathBuf>, ConfigError> {
    let mut files = BTreeSet::new();
    for directory in [main.with_extension("d"), main.with_file_name("conf.d")]
        .into_iter()
        .filter(|directory| directory.is_dir())
    {
        let entries = fs::read_dir(&directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(|error| ConfigError::Unreadable {
            file: directory,
            error,
        })?;
        let visible = entries
            .iter()
            .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
            .map(fs::DirEntry::path);
        files.extend(
            visible.filter(|file| {
                has_extension(file, &["xml", "conf", "yaml", "yml"]) && file.is_file()
            }),
        );
    }
    Ok(files)
}

/// Returns what stands in place of `element` once its references are resolved. Its own content is
/// the default for a missing one.
fn substitute(
    mut element: Element,
    includes: &Path,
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
    let reference = match (
        element.attributes.get("from_env"),
        element.attributes.get("incl"),
    ) {
        (Some(variable), _) => {
            let fragment = |value| {
                syntax::xml(&format!("<clickhouse>{value}</clickhouse>"), &|_| {
                    element.place.clone()
                })
            };
            // The parser's message could quote a password.
            let invalid = |_| {
                element.refusal(&format!(
                    "needs {variable} to be valid XML text: write & as &amp; and < as &lt;"
                ))
            };
            Some((
                std::env::var(variable)
                    .ok()
                    .map(fragment)
                    .transpose()
                    .map_err(invalid)?,
                format!("the environment variable {variable}"),
            ))
        }
        (None, Some(name)) => {
            let content = if includes.exists() {
                parse(includes)?.take(&name.replace('/', "."))
            } else {
                None
            };
            Some((content, format!("<{name}> in {}", includes.display())))
        }
        (None, None) => None,
    };
    match reference {
        Some((Some(content), _)) => {
            if element.has("replace") {
                element.children.clear();
            }
            element.text = content.text;
            element.children.extend(content.children);
        }
        Some((None, _)) if element.has("optional") => return Ok(Vec::new()),
        Some((None, source)) if element.is_empty() => {
            return Err(element.refusal(&format!("needs {source}, which is missing")));
        }
        _ => {}
    }
    for child in std::mem::take(&mut element.children) {
        element
            .children
            .extend(substitute(child, includes, depth + 1)?);
    }
    Ok(if element.name == "include" {
        element.children
    } else {
        vec![element]
    })
}

/// Returns a snapshot or log file of Keeper in `directory`, or where Keeper puts them if
/// `directory` is its storage path.
pub fn find_keeper_data(directory: &Path) -> Option<PathBuf> {
    let is_keepers = |name: &str| {
        let index = name
            .strip_prefix("snapshot_")
            .or_else(|| name.strip_prefix("changelog_"));
        index.is_some_and(|rest| {
            rest.starts_with(|c: char| c.is_ascii_digit())
                && (rest.ends_with(".bin") || rest.ends_with(".bin.zstd"))
        })
    };
    let places = ["", "coordination"]
        .map(|base| ["", "snapshots", "logs", "log"].map(|inner| directory.join(base).join(inner)));
    let mut entries = places
        .iter()
        .flatten()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    entries
        .find(|entry| entry.file_name().to_str().is_some_and(is_keepers))
        .map(|entry| entry.path())
}
