//! Reads a Keeper configuration as ClickHouse does: the main file, the files in `conf.d` and
//! `NAME.d` in path order, and then the content that `from_env` and `incl` refer to.

use super::element::Element;
use super::references::References;
use super::{SECTIONS, syntax};
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::properties::java_properties;
use falconer_client::config::text_file::read;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io, thread};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DEFAULT_INCLUDES: &str = "/etc/metrika.xml";

/// A main file, and the tree that it and its directories gave when they were read.
#[derive(Clone, PartialEq, Eq)]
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
    /// Whether the file is in one of Keeper's formats. XML and a zoo.cfg may have any name.
    pub(crate) fn recognizes(path: &Path, text: &str) -> bool {
        let is_xml = text.trim_start().starts_with('<');
        (is_xml || has_extension(path, &["xml", "yaml", "yml"]))
            && !java_properties(text).contains_key("dataDir")
    }

    pub(super) fn read(path: &Path) -> Result<KeeperFiles, ConfigError> {
        let mut root = parse(path)?;
        for file in merged_files(path)? {
            root.merge(parse(&file)?)?;
        }
        let mut references = References::new(DEFAULT_INCLUDES.into());
        if let Some(named) = root.take("include_from")
            && let Some(named) = references.substitute(named, 0)?.first()
        {
            references = References::new(PathBuf::from(&named.text));
        }
        for section in std::mem::take(&mut root.children) {
            let is_used = SECTIONS.contains(&section.name.as_str()) || section.name == "include";
            root.children.extend(if is_used {
                references.substitute(section, 0)?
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
            let mut reported = Ok(self.root.clone());
            let mut previous = Ok(self.root);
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

pub(super) fn parse(file: &Path) -> Result<Element, ConfigError> {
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
