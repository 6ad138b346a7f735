//! One of ZooKeeper's configuration keys, with its value and its source.

use crate::known;
use falconer_client::config::error::ConfigLocation;

const PREFIX: &str = "zookeeper.";

/// A key and its value as they are written. The value may be a password.
pub(crate) struct Property {
    pub place: ConfigLocation,
    pub source: PropertySource,
    pub key: String,
    pub value: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PropertySource {
    File,
    /// A `-D` option in an environment variable, or in a script that sets one.
    Environment,
    /// A `-D` flag.
    CommandLine,
}

/// Decides between several values of one key, in increasing order. The two middle ranks are
/// ZooKeeper's.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Precedence {
    /// A line that ZooKeeper ignores, because it has the prefix or its key is only a system
    /// property.
    IgnoredLine,
    SystemProperty,
    Line,
    /// A `-D` flag whose key is no system property of ZooKeeper's.
    Flag,
}

impl Property {
    /// Returns the key without the prefix.
    pub(crate) fn name(&self) -> &str {
        self.key.strip_prefix(PREFIX).unwrap_or(&self.key)
    }

    /// Whether ZooKeeper would read a system property with this key.
    fn is_system_property(&self) -> bool {
        known::is_unprefixed(self.name())
            || (self.key.starts_with(PREFIX) && !known::is_file_only(self.name()))
    }

    /// Returns `None` for a JVM option that is no setting.
    pub(crate) fn precedence(&self) -> Option<Precedence> {
        Some(match self.source {
            PropertySource::File if self.is_system_property() || self.key.starts_with(PREFIX) => {
                Precedence::IgnoredLine
            }
            PropertySource::File => Precedence::Line,
            PropertySource::CommandLine if !self.is_system_property() => Precedence::Flag,
            _ if !self.is_system_property() => return None,
            PropertySource::Environment | PropertySource::CommandLine => Precedence::SystemProperty,
        })
    }

    /// Returns the name and value of the system property that this would be in ZooKeeper's JVM.
    pub(crate) fn as_system_property(&self) -> (String, String) {
        match self.source {
            PropertySource::File => (format!("{PREFIX}{}", self.name()), self.value.trim().into()),
            PropertySource::Environment | PropertySource::CommandLine => {
                (self.key.clone(), self.value.clone())
            }
        }
    }
}
