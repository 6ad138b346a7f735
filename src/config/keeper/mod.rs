//! Applies a configuration of ClickHouse Keeper. Each key that has an effect is taken out of the
//! tree. What remains is listed in a warning, or stops the start if ignoring it would be unsafe.

mod element;
mod entities;
mod files;
mod references;
mod syntax;
#[cfg(test)]
mod tests;

pub use files::KeeperFiles;
pub use files::find_keeper_data;

use super::builder::ConfigBuilder;
use super::ensemble::{ListedMember, find_own, is_on_loopback};
use super::settings::SETTINGS;
use super::spelling;
use super::values::{parse_path, resolve};
use crate::fourletter::Whitelist;
use element::Element;
use falconer_auth::tls::ClientAuth;
use falconer_client::config::error::ConfigError;
use falconer_client::config::text_file::read;
use falconer_log::{segment, superblock};
use falconer_wire::limits::FRAME_BYTES_CEILING;
use falconer_wire::members::{IDS, Member, is_wildcard};
use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// The top-level keys that are read. The others may belong to a ClickHouse server that shares the
/// file.
const SECTIONS: [&str; 9] = [
    "keeper_server",
    "falconer",
    "listen_host",
    "interserver_listen_host",
    "max_connections",
    "openSSL",
    "path",
    "placement",
    "prometheus",
];

/// Keeper's keys whose value is that of a setting.
const SAME_VALUE: [(&str, &str); 10] = [
    ("keeper_server.superdigest", "digest_auth.super_digest"),
    ("placement.availability_zone", "keeper.availability_zone"),
    (
        "keeper_server.availability_zone.value",
        "keeper.availability_zone",
    ),
    ("keeper_server.http_control.port", "keeper.control_port"),
    (
        "keeper_server.http_control.readiness.endpoint",
        "keeper.ready_path",
    ),
    (
        "keeper_server.coordination_settings.min_session_timeout_ms",
        "session.timeout_ms_min",
    ),
    (
        "keeper_server.coordination_settings.session_timeout_ms",
        "session.timeout_ms_max",
    ),
    ("max_connections", "client.connections_max"),
    ("prometheus.port", "metrics.port"),
    ("prometheus.endpoint", "keeper.metrics_path"),
];

const SWITCHES: [(&str, &str); 3] = [
    ("keeper_server.enable_reconfiguration", "features.reconfig"),
    (
        "keeper_server.coordination_settings.quorum_reads",
        "replication.linearizable_reads",
    ),
    (
        "keeper_server.feature_flags.create_ttl",
        "features.extended_types",
    ),
];

/// Switches that Falconer always has on.
const ALWAYS_ON: [&str; 4] = [
    "keeper_server.coordination_settings.force_sync",
    "keeper_server.coordination_settings.use_xid_64",
    "prometheus.metrics",
    "prometheus.asynchronous_metrics",
];

const DEFAULT_PATH: &str = "/var/lib/clickhouse-keeper";
/// The parent of the directories in Keeper's stock file, which the image has too.
const STOCK_PATH: &str = "/var/lib/clickhouse/coordination";

/// Applies the file at `path` and those that are merged into it.
pub(super) fn apply(path: &Path, builder: &mut ConfigBuilder) -> Result<(), ConfigError> {
    let files = KeeperFiles::read(path)?;
    let mut keys = KeeperKeys {
        root: files.root.clone(),
        file: path,
        builder,
    };
    keys.builder.config.keeper.files = Some(files);
    if !keys.copy("keeper_server.server_id", "server.id")? {
        return Err(keys.incomplete("keeper_server.server_id is missing"));
    }
    keys.apply_plain_keys()?;
    keys.apply_listeners()?;
    keys.apply_request_size()?;
    keys.apply_commands()?;
    keys.apply_directories()?;
    keys.apply_servers()?;
    keys.apply_tls()?;
    keys.apply_own_section()?;
    keys.report_the_rest()
}

/// Derives the defaults that also depend on flags.
pub(super) fn finish(builder: &mut ConfigBuilder) {
    let has_credentials = builder.config.replication.peer_secret_file.is_some()
        || builder.config.links.certificate.is_some();
    // A single server then listens for peers, so that a longer list needs no restart.
    if has_credentials && !builder.has_source("features.standalone") {
        builder.config.features.standalone = false;
    }
    if !builder.has_source("session.timeout_ms_min") {
        let session = &mut builder.config.session;
        session.timeout_ms_min = session.timeout_ms_min.min(session.timeout_ms_max);
    }
    // A data directory that is set in Falconer's terms holds the log too.
    if builder.is_set("data.dir") && !builder.is_set("data.log_dir") {
        builder.config.data.log_dir = PathBuf::new();
    }
}

/// The keys that have not been applied yet.
struct KeeperKeys<'b> {
    root: Element,
    file: &'b Path,
    builder: &'b mut ConfigBuilder,
}

impl KeeperKeys<'_> {
    fn set(&mut self, setting: &str, value: &str, source: &Element) -> Result<(), ConfigError> {
        self.builder
            .set_key(setting, value, &source.name, source.place.clone())
    }

    fn incomplete(&self, what: &str) -> ConfigError {
        ConfigError::Relation(format!("{}: {what}", self.file.display()))
    }

    /// Takes a key. One without content counts as absent.
    fn take(&mut self, path: &str) -> Option<Element> {
        self.root.take(path).filter(|element| !element.is_empty())
    }

    /// Returns whether the key is present.
    fn copy(&mut self, path: &str, setting: &str) -> Result<bool, ConfigError> {
        self.take(path).map_or(Ok(false), |element| {
            self.set(setting, &element.text, &element).map(|()| true)
        })
    }

    fn is_on(&mut self, path: &str) -> Result<bool, ConfigError> {
        self.take(path)
            .map_or(Ok(false), |element| element.as_bool())
    }

    fn apply_plain_keys(&mut self) -> Result<(), ConfigError> {
        if let Some(file) = self.take("placement.availability_zone_from_file") {
            self.set(
                "keeper.availability_zone",
                read(Path::new(&file.text))?.trim(),
                &file,
            )?;
        }
        for (path, setting) in SAME_VALUE {
            self.copy(path, setting)?;
        }
        for (path, setting) in SWITCHES {
            if let Some(element) = self.take(path) {
                self.set(setting, &element.as_bool()?.to_string(), &element)?;
            }
        }
        Ok(())
    }

    fn apply_listeners(&mut self) -> Result<(), ConfigError> {
        let has_port = self.copy("keeper_server.tcp_port", "client.port")?;
        if !(self.copy("keeper_server.tcp_port_secure", "client.tls_port")? || has_port) {
            return Err(self.incomplete("keeper_server has neither tcp_port nor tcp_port_secure"));
        }
        self.builder.config.client.plaintext = has_port;
        let hosts = self.root.take_all("listen_host");
        let reach = |host: &&Element| {
            resolve(&host.text).map(|ip| (ip.is_unspecified(), !ip.is_loopback(), ip.is_ipv4()))
        };
        let Some(host) = hosts.iter().rev().max_by_key(reach) else {
            return Ok(());
        };
        if hosts.len() > 1 && !is_wildcard(&host.text) {
            self.builder.warn(format!(
                "{}: listening only on {}; for several addresses, use 0.0.0.0",
                host.place, host.text
            ));
        }
        ["client.address", "metrics.address"]
            .into_iter()
            .try_for_each(|setting| self.set(setting, &host.text, host))
    }

    fn apply_request_size(&mut self) -> Result<(), ConfigError> {
        let Some(size) = self.take("keeper_server.coordination_settings.max_request_size") else {
            return Ok(());
        };
        match size.text.parse::<usize>() {
            Ok(0) => {}
            Ok(bytes) if bytes > FRAME_BYTES_CEILING => {
                self.builder.warn(format!(
                    "{}: max_request_size: using Falconer's maximum, {FRAME_BYTES_CEILING}",
                    size.place
                ));
            }
            _ => self.set("client.frame_bytes_max", &size.text, &size)?,
        }
        Ok(())
    }

    fn apply_commands(&mut self) -> Result<(), ConfigError> {
        let names = [
            "keeper_server.four_letter_word_allow_list",
            "keeper_server.four_letter_word_white_list",
        ];
        let Some(list) = names.into_iter().find_map(|name| self.root.take(name)) else {
            return Ok(());
        };
        let (known, unknown): (Vec<&str>, Vec<&str>) = list
            .text
            .split(',')
            .map(str::trim)
            .partition(|word| Whitelist::parse(word).is_some());
        if !unknown.is_empty() {
            self.builder.warn(format!(
                "{}: Falconer does not have the commands {}",
                list.place,
                unknown.join(", ")
            ));
        }
        self.set("admin.four_letter_words", &known.join(","), &list)
    }

    /// Keeper's directories are defaults for `data.dir` and `data.log_dir`: see [`finish`].
    fn apply_directories(&mut self) -> Result<(), ConfigError> {
        let mut path = |key| {
            let value =
                |path: Element| parse_path(&path.text).ok_or_else(|| path.bad_value("a path"));
            self.take(key).map(value).transpose()
        };
        let top = path("path")?.unwrap_or(DEFAULT_PATH.into());
        // A Keeper inside a ClickHouse server uses the subdirectory, which Keeper's image creates
        // in any case.
        let in_use = [top.clone(), top.join("coordination")]
            .into_iter()
            .find(|base| base.join("snapshots").is_dir());
        let base = path("keeper_server.storage_path")?
            .or(in_use)
            .unwrap_or(top);
        let snapshots = choose_directory(
            path("keeper_server.snapshot_storage_path")?,
            base.join("snapshots"),
            superblock::FILE_NAME,
        );
        let logs = choose_directory(
            path("keeper_server.log_storage_path")?,
            base.join("logs"),
            &segment::file_name(0),
        );
        self.builder.config.data.dir = snapshots;
        self.builder.config.data.log_dir = logs;
        Ok(())
    }

    fn apply_servers(&mut self) -> Result<(), ConfigError> {
        let mut listed = Vec::new();
        let mut followers = 0;
        let mut priorities = Vec::new();
        let raft = self
            .root
            .child_mut("keeper_server")
            .and_then(|server| server.child_mut("raft_configuration"));
        for server in raft
            .into_iter()
            .flat_map(|raft| &mut raft.children)
            .filter(|child| child.name.starts_with("server"))
        {
            let starts_as_follower = server
                .child_mut("start_as_follower")
                .map_or(Ok(false), |element| element.as_bool())?;
            followers += usize::from(starts_as_follower);
            let one = member(server)?;
            // A value that Keeper would not accept stays in the tree, and is reported as having no
            // effect.
            let priority = server
                .child_mut("priority")
                .and_then(|element| element.text.parse::<i32>().ok()?.try_into().ok());
            priorities.extend(priority.and_then(|priority: u32| {
                Some((one.server.id, priority, server.take("priority")?))
            }));
            listed.push(one);
        }
        for (id, priority, source) in priorities {
            self.builder.config.keeper.priorities.insert(id, priority);
            if id == self.builder.config.server.id {
                self.set(
                    "replication.leader_priority",
                    &priority.to_string(),
                    &source,
                )?;
            }
        }
        if listed.is_empty() {
            return Err(self.incomplete("keeper_server.raft_configuration lists no server"));
        }
        // A start script that has failed to find the ensemble writes such a list. Serving it would
        // found a second ensemble.
        if followers == listed.len() {
            return Err(self.incomplete(
                "every server in raft_configuration has start_as_follower: list the running \
                 servers too",
            ));
        }
        if self
            .take("keeper_server.hostname_checks_enabled")
            .map_or(Ok(true), |element| element.as_bool())?
        {
            check_host_names(&listed)?;
        }
        self.builder.config.keeper.servers = listed.iter().map(|one| one.server.clone()).collect();
        if !self.builder.has_peers {
            find_own(&listed, self.builder.config.server.id, "server_id")?;
        }
        // The name of a server may be that of a proxy, such as a Kubernetes service.
        let hosts = self.root.take_all("interserver_listen_host");
        let is_unrestricted = hosts.is_empty() || hosts.iter().any(|host| is_wildcard(&host.text));
        self.builder.config.replication.listen_on_all_addresses =
            is_unrestricted && !listed.iter().all(|one| is_on_loopback(&one.server));
        // This default would otherwise follow the number of servers, which changes without a
        // restart.
        self.builder
            .set_at
            .entry("limits.sessions_per_address_max")
            .or_insert(listed[0].place.clone());
        self.builder.set_servers(listed);
        Ok(())
    }

    /// Keeper's sample configuration names certificates that need not exist, so they apply only if
    /// a port uses them.
    fn apply_tls(&mut self) -> Result<(), ConfigError> {
        let for_peers = self.is_on("keeper_server.raft_configuration.secure")?;
        let sections = [
            self.builder.config.client.takes_tls().then_some("tls"),
            for_peers.then_some("links"),
        ];
        if sections == [None, None] {
            return Ok(());
        }
        let files = [
            ("certificateFile", "certificate"),
            ("privateKeyFile", "key"),
            ("caConfig", "trust"),
            ("privateKeyPassphraseHandler.options.password", "password"),
        ];
        for (name, key) in files {
            if let Some(element) = self.take(&format!("openSSL.server.{name}")) {
                sections.iter().flatten().try_for_each(|section| {
                    self.set(&format!("{section}.{key}"), &element.text, &element)
                })?;
            }
        }
        if for_peers && self.builder.config.links.certificate.is_none() {
            return Err(
                self.incomplete("raft_configuration.secure needs openSSL.server.certificateFile")
            );
        }
        if self.builder.config.client.takes_tls() {
            self.apply_tls_policy()
        } else {
            Ok(())
        }
    }

    fn apply_tls_policy(&mut self) -> Result<(), ConfigError> {
        let relaxed = if self.builder.config.tls.trust.is_some() {
            ClientAuth::Want
        } else {
            ClientAuth::None
        };
        self.builder.config.tls.clients = relaxed;
        if let Some(mode) = self.take("openSSL.server.verificationMode") {
            match mode.text.to_ascii_lowercase().as_str() {
                "relaxed" | "once" => {}
                "none" => self.set("tls.clients", "none", &mode)?,
                "strict" => self.set("tls.clients", "need", &mode)?,
                _ => return Err(mode.bad_value("none, relaxed, once or strict")),
            }
        }
        if let Some(disabled) = self
            .take("openSSL.server.disableProtocols")
            .filter(|list| list.text.contains("tlsv1_2"))
        {
            self.set("tls.versions", "TLSv1.3", &disabled)?;
        }
        Ok(())
    }

    /// Applies `<falconer>`, whose elements are the sections and keys of the TOML format.
    fn apply_own_section(&mut self) -> Result<(), ConfigError> {
        for (key, element) in self
            .root
            .take_all("falconer")
            .iter()
            .flat_map(Element::leaves)
        {
            let known = SETTINGS.iter().map(|setting| setting.key);
            if known.clone().all(|known| known != key) {
                return Err(ConfigError::Unknown {
                    place: element.place.clone(),
                    nearest: spelling::nearest(&key, known),
                    key,
                });
            }
            self.set(&key, &element.text, element)?;
        }
        Ok(())
    }

    fn report_the_rest(self) -> Result<(), ConfigError> {
        let features = self.builder.config.keeper_profile().features();
        let uses_tls = self.builder.config.client.takes_tls()
            || self.builder.config.links.certificate.is_some();
        let mut ignored = BTreeSet::new();
        let mut has_s3_snapshot = false;
        for (path, element) in self
            .root
            .leaves()
            .into_iter()
            .filter(|(_, element)| !element.is_empty())
        {
            let section = path.split('.').next().unwrap_or_default();
            if let Some(why) = why_required(element).filter(|_| section == "keeper_server") {
                return Err(element.refusal(&format!("is not supported, and ignoring it {why}")));
            }
            if path.starts_with("keeper_server.s3_snapshot.") {
                has_s3_snapshot = true;
                continue;
            }
            let feature = path
                .strip_prefix("keeper_server.feature_flags.")
                .unwrap_or_default();
            let holds_anyway = element.as_bool().is_ok_and(|on| {
                (on && ALWAYS_ON.contains(&path.as_str())) || features.contains(&(feature, on))
            });
            let is_unused = !SECTIONS.contains(&section) || (section == "openSSL" && !uses_tls);
            if !holds_anyway {
                ignored.insert(
                    if is_unused {
                        section
                    } else {
                        path.trim_start_matches("keeper_server.")
                    }
                    .to_owned(),
                );
            }
        }
        if has_s3_snapshot {
            self.builder.warn(format!(
                "{}: s3_snapshot has no effect: nothing is uploaded, so this ensemble has no \
                 off-site backup until you set one up as in \
                 docs/operating/back-up-and-restore.md#keep-backups-off-site",
                self.file.display()
            ));
        }
        if !ignored.is_empty() {
            self.builder.warn(format!(
                "{}: keys without effect: {}",
                self.file.display(),
                Vec::from_iter(ignored).join(", ")
            ));
        }
        Ok(())
    }
}

/// Returns the consequence of ignoring a key of `keeper_server`, if that would be unsafe.
fn why_required(element: &Element) -> Option<&'static str> {
    match element.name.as_str() {
        name if name.contains("password") => Some(
            "would admit any client. Remove it, and use ACLs (ClickHouse's <identity>) or client \
             certificates",
        ),
        name if name.ends_with("_storage_disk") => {
            Some("would hide the data on that disk. Use log_storage_path and snapshot_storage_path")
        }
        name if name.split('_').any(|word| word == "acl") && element.as_bool().unwrap_or(true) => {
            Some("would weaken access control. Remove it to accept ZooKeeper's ACL rules")
        }
        _ => None,
    }
}

/// Returns the directory that is `named`, or else the `default`. The image of release 0.3.0 had no
/// stock file, so data that it has written to the default, recognized by `file`, stays in use.
fn choose_directory(named: Option<PathBuf>, default: PathBuf, file: &str) -> PathBuf {
    let hides_data = |named: &PathBuf| {
        named.parent() == Some(Path::new(STOCK_PATH))
            && !named.join(file).exists()
            && default.join(file).exists()
    };
    named.filter(|named| !hides_data(named)).unwrap_or(default)
}

/// Rejects `localhost` beside another host, on which that name is another machine.
fn check_host_names(listed: &[ListedMember]) -> Result<(), ConfigError> {
    let Some(local) = listed.iter().find(|one| one.server.host == "localhost") else {
        return Ok(());
    };
    let is_here =
        |host: &str| resolve(host).is_some_and(|address| UdpSocket::bind((address, 0)).is_ok());
    let Some(other) = listed
        .iter()
        .find(|one| !is_on_loopback(&one.server) && !is_here(&one.server.host))
    else {
        return Ok(());
    };
    let id = local.server.id;
    let host = &other.server.host;
    let what = format!(
        "server {id} is at localhost, which {host} cannot reach: use its host name, or set \
         hostname_checks_enabled to false"
    );
    Err(ConfigError::Refused {
        place: local.place.clone(),
        what,
    })
}

/// Takes the keys of one `raft_configuration.server`.
fn member(server: &mut Element) -> Result<ListedMember, ConfigError> {
    let mut required = |name: &str| {
        server
            .take(name)
            .ok_or_else(|| server.refusal(&format!("has no {name}")))
    };
    let number = |element: Element, range: RangeInclusive<u16>| {
        let allowed = format!("{} to {}", range.start(), range.end());
        element
            .text
            .parse()
            .ok()
            .filter(|number| range.contains(number))
            .ok_or_else(|| element.bad_value(&allowed))
    };
    let id = number(required("id")?, IDS)?;
    let host = required("hostname")?.text;
    let port = number(required("port")?, 1..=u16::MAX)?;
    if let Some(again) = server
        .children
        .iter()
        .find(|child| ["id", "hostname", "port"].contains(&child.name.as_str()))
    {
        return Err(
            again.refusal("appears twice in one <server>: give each server an element of its own")
        );
    }
    let observer = !server
        .take("can_become_leader")
        .map_or(Ok(true), |element| element.as_bool())?;
    let member = Member {
        observer,
        ..Member::new(id, host.trim_matches(['[', ']']).into(), port)
    };
    Ok(ListedMember {
        place: server.place.clone(),
        server: member,
        group: None,
        tls_listener: None,
    })
}
