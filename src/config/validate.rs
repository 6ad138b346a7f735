//! Completes a configuration once all sources are applied: finds this server's ID and membership,
//! derives unset values, and checks the constraints between settings.

use crate::builder::ConfigBuilder;
use crate::ensemble::{self, ListedMember};
use crate::secret::PeerSecretConfig;
use crate::settings::ClientSection;
use crate::{LoadedSettings, Pinning, Settings, protections};
use falconer_auth::tls::ClientAuth;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::jaas::ServerLogins;
use falconer_client::config::text_file::read;
use falconer_wire::members::IDS;
use std::collections::BTreeMap;
use std::io::ErrorKind;

impl ConfigBuilder {
    /// Determines this server's ID and the membership, then validates all settings. The JAAS file
    /// can refer to `system_properties`.
    pub(crate) fn finish(
        mut self,
        system_properties: &BTreeMap<String, String>,
    ) -> Result<LoadedSettings, ConfigError> {
        let id_source = self.find_id()?;
        match self.listed.len() {
            0 => {}
            1 if self.config.features.standalone && !self.is_leaving_an_ensemble() => {
                self.configure_standalone(id_source)?
            }
            _ => self.configure_ensemble(id_source)?,
        }
        if self.may_lack_credentials() {
            return self.derive();
        }
        self.check_learners()?;
        protections::check(&mut self)?;
        self.check_tls()?;
        self.check_https()?;
        let mut warnings = Vec::new();
        let ServerLogins { users, kerberos } = self.config.sasl.logins(
            system_properties,
            |key| self.describe_key(key),
            &mut warnings,
        )?;
        self.warnings.append(&mut warnings);
        self.config.sasl.users = users;
        self.config.sasl.kerberos = kerberos;
        self.config.sasl.naming().map_err(|why| {
            ConfigError::Relation(format!(
                "{}: {why}",
                self.describe_key("sasl.principal_rules")
            ))
        })?;
        self.check_required()?;
        self.derive()
    }

    /// Whether the key stores and secrets may be in a line of a script that was not read. A command
    /// that gets this far does not need them.
    fn may_lack_credentials(&self) -> bool {
        !self.unread_lines.is_empty()
    }

    /// Rejects a size in another unit, with which the server would start but accept hardly any node.
    fn check_memory(&self) -> Result<(), ConfigError> {
        const MEMORY_BYTES_MIN: u64 = 64 << 20;

        let bytes = self.config.limits.memory_bytes_max;
        if (1..MEMORY_BYTES_MIN).contains(&bytes) {
            return Err(ConfigError::Relation(format!(
                "{} is {bytes} bytes, but a server needs at least {MEMORY_BYTES_MIN} (64 MiB)",
                self.describe_key("limits.memory_bytes_max")
            )));
        }
        Ok(())
    }

    /// Checks that the settings that ZooKeeper learners depend on are in place.
    fn check_learners(&self) -> Result<(), ConfigError> {
        let Settings {
            learners,
            session,
            replication,
            ..
        } = &self.config;
        if !learners.are_expected() {
            return Ok(());
        }
        let is_local = learners.address.is_loopback();
        let unmet = [
            (
                learners.election_port == 0,
                "learners.election_port (learnerElectionPort): ZooKeeper servers discover the \
                 leader on it",
            ),
            (
                !session.zookeeper_passwords,
                "session.zookeeper_passwords (zookeeperPasswords=true): ZooKeeper rejects other \
                 session passwords",
            ),
            (
                replication.local_sessions,
                "replication.local_sessions (localSessionsEnabled) to be off: learners cannot \
                 resume local sessions",
            ),
            (
                !is_local && learners.allowed.is_empty(),
                "learners.allowed (learnersAllowed) because learners.address is not loopback: the \
                 port gives access to all data",
            ),
        ];
        match unmet.into_iter().find(|(is_unmet, _)| *is_unmet) {
            Some((_, what)) => Err(ConfigError::Relation(format!(
                "{} needs {what}",
                self.describe_key("learners.quorum_port")
            ))),
            None => Ok(()),
        }
    }

    /// Checks that the client TLS settings are complete and consistent.
    fn check_tls(&mut self) -> Result<(), ConfigError> {
        let client = &self.config.client;
        if client.takes_tls() {
            if !client.uses_port() && self.is_set("client.port") {
                self.warn(format!(
                    "{} has no effect: client.plaintext and client.tls_on_port are both off",
                    self.describe_key("client.port")
                ));
            }
            return self.check_certificates();
        }
        let what = if !client.plaintext {
            format!(
                "{}: no client could connect because no port has TLS; set client.tls_port",
                self.describe_key("client.plaintext")
            )
        } else if client.tls_address.is_some() {
            format!(
                "{} needs client.tls_port",
                self.describe_key("client.tls_address")
            )
        } else {
            return Ok(());
        };
        Err(ConfigError::Relation(what))
    }

    /// Checks that the admin server has the certificates that HTTPS needs.
    fn check_https(&mut self) -> Result<(), ConfigError> {
        let refuse = |key: &str, why: String| {
            Err(ConfigError::Relation(format!(
                "{}{why}",
                self.describe_key(key)
            )))
        };
        let admin = &self.config.admin;
        let Some(tls) = self.config.https() else {
            return Ok(());
        };
        let key = if admin.https_only {
            "admin.https_only"
        } else {
            "admin.https"
        };
        if tls.certificate.is_none() {
            return refuse(
                key,
                " needs tls.certificate (ssl.keyStore.location): the server's certificate".into(),
            );
        }
        if admin.need_certificate && tls.trust.is_none() {
            return refuse(
                "admin.need_certificate",
                " needs tls.trust (ssl.trustStore.location) to verify client certificates".into(),
            );
        }
        match tls.read().and_then(|files| tls.acceptor(&files)) {
            Ok(_) => Ok(()),
            Err(error) => refuse(key, format!(": {error}")),
        }
    }

    /// Checks that clients can authenticate with every scheme in `auth.required`. As in ZooKeeper,
    /// a server can start before it has SASL users.
    fn check_required(&mut self) -> Result<(), ConfigError> {
        let Settings {
            auth,
            client,
            tls,
            sasl,
            digest_auth,
            ..
        } = &self.config;
        let key = self.describe_key("auth.required");
        for scheme in &auth.required {
            let unusable =
                |remedy: &str| format!("{key}: no client can authenticate by {scheme}: {remedy}");
            match scheme.as_str() {
                "digest" if !digest_auth.enabled => {
                    return Err(ConfigError::Relation(unusable(
                        "digest_auth.enabled is off",
                    )));
                }
                "x509" if !client.takes_tls() || tls.clients == ClientAuth::None => {
                    let remedy = "client certificates are not requested; set client.tls_port, and \
                                  tls.clients to need or want";
                    return Err(ConfigError::Relation(unusable(remedy)));
                }
                "sasl" if !sasl.has_users() => {
                    self.warnings.push(unusable(
                        "no users or keytab are configured; set sasl.jaas_file \
                         (java.security.auth.login.config)",
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that the key store and trust store for clients can be loaded and used together.
    fn check_certificates(&mut self) -> Result<(), ConfigError> {
        let client = &self.config.client;
        let tls = &self.config.tls.tls();
        let port = self.describe_key(if client.tls_port > 0 {
            "client.tls_port"
        } else {
            "client.tls_on_port"
        });
        let refuse = |why: String| Err(ConfigError::Relation(format!("{port}{why}")));
        if tls.certificate.is_none() {
            return refuse(
                " needs tls.certificate (ssl.keyStore.location): the server's certificate".into(),
            );
        }
        if tls.policy.clients != ClientAuth::None && tls.trust.is_none() {
            return refuse(
                " needs tls.trust (ssl.trustStore.location) to verify client certificates, or \
                 tls.clients set to none"
                    .into(),
            );
        }
        let files = match tls
            .read()
            .and_then(|files| tls.acceptor(&files).map(|_| files))
        {
            Ok(files) => files,
            Err(error) => return refuse(format!(": {error}")),
        };
        let open = tls
            .world_readable_key(&files)
            .map(|file| format!("{}: the private key is world-readable", file.display()));
        let left_out = tls
            .policy
            .left_out()
            .into_iter()
            .map(|name| format!("ignoring unsupported TLS version or cipher suite {name}"));
        let warnings: Vec<String> = left_out.chain(open).collect();
        for text in warnings {
            self.warn(text);
        }
        Ok(())
    }

    /// Derives unset values and checks the constraints between settings, without reading any file.
    pub(crate) fn derive(mut self) -> Result<LoadedSettings, ConfigError> {
        self.derive_timeouts()?;
        self.check_replication()?;
        self.check_pinning()?;
        self.check_memory()?;
        if !self.has_source("limits.sessions_per_address_max")
            && self.config.limits.sessions_max > 0
        {
            // Each server counts only the sessions that were created through it.
            let servers = self
                .config
                .ensemble
                .as_ref()
                .map_or(1, |ensemble| ensemble.servers.len() as u64);
            self.config.limits.sessions_per_address_max =
                (self.config.limits.sessions_max / 2 / servers).max(1);
        }
        if self.config.data.log_dir.as_os_str().is_empty() {
            self.config.data.log_dir = self.config.data.dir.clone();
        }
        if !self.config.digest_auth.enabled && self.config.digest_auth.super_digest.is_some() {
            let what = format!(
                "{} has no effect: digest_auth.enabled is off",
                self.describe_key("digest_auth.super_digest")
            );
            self.warn(what);
        }
        if self.config.features.skip_acl {
            self.warn(format!(
                "{} (skipACL): ACLs are not enforced; every client can read and change every node",
                self.describe_key("features.skip_acl")
            ));
        }
        Ok(LoadedSettings {
            config: self.config,

            warnings: self.warnings,
        })
    }

    /// Takes the server ID from the settings, or else from the file `myid`. Returns its source, or
    /// `None` if there is no ID.
    fn find_id(&mut self) -> Result<Option<String>, ConfigError> {
        if self.is_set("server.id") {
            return Ok(Some(self.describe_key("server.id")));
        }
        let file = self.config.data.dir.join("myid");
        let text = match read(&file) {
            Err(ConfigError::Unreadable { error, .. })
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(None);
            }
            text => text?,
        };
        // ZooKeeper reads only the first line.
        let id = text.trim().lines().next().unwrap_or_default().trim();
        let bad = || ConfigError::BadValue {
            place: ConfigLocation::line(&file, 1),
            key: "myid".into(),
            value: id.into(),
            allowed: "0 to 65534".into(),
        };
        self.config.server.id = id
            .parse()
            .ok()
            .filter(|id| IDS.contains(id))
            .ok_or_else(bad)?;
        Ok(Some(file.display().to_string()))
    }

    /// Whether the only listed server still has peers. It then stays a member until they have
    /// agreed to the shorter list.
    fn is_leaving_an_ensemble(&self) -> bool {
        let Settings {
            replication, links, ..
        } = &self.config;
        let can_have_peers = replication.peer_secret_file.is_some()
            || links.certificate.is_some()
            || ensemble::is_on_loopback(&self.listed[0].server);
        self.has_peers && can_have_peers
    }

    /// Configures a standalone server that is listed as the only member. The entry supplies the ID
    /// unless a setting overrides it.
    fn configure_standalone(&mut self, id_source: Option<String>) -> Result<(), ConfigError> {
        let own = self.listed.remove(0);
        self.apply_listed_tls_address(&own)?;
        let ListedMember { place, server, .. } = own;
        if server.observer {
            let what = "the only server is an observer; at least one server must vote".into();
            return Err(ConfigError::Refused { place, what });
        }
        match id_source {
            Some(file) if !self.is_set("server.id") && server.id != self.config.server.id => {
                let what = format!(
                    "server.{} is the only server, but {file} says {}",
                    server.id, self.config.server.id
                );
                return Err(ConfigError::Refused { place, what });
            }
            Some(_) => {}
            None => self.config.server.id = server.id,
        }
        self.apply_listed_client_address(
            &place,
            server.client_address.as_deref(),
            server.client_port,
        )
    }

    /// Configures this server as a member of an ensemble.
    fn configure_ensemble(&mut self, mut id_source: Option<String>) -> Result<(), ConfigError> {
        let mut listed = std::mem::take(&mut self.listed);
        if let ([only], None) = (&listed[..], &id_source) {
            self.config.server.id = only.server.id;
            id_source = Some(only.place.to_string());
        }
        let Some(id_source) = id_source else {
            let myid = self.config.data.dir.join("myid");
            let what = format!(
                "{} servers are listed, but this server has no ID; write it to {} or pass --id",
                listed.len(),
                myid.display()
            );
            return Err(ConfigError::Refused {
                place: listed[0].place.clone(),
                what,
            });
        };
        let id = self.config.server.id;
        let is_unlisted = self.has_peers
            && !self.config.features.reconfig
            && listed.iter().all(|l| l.server.id != id);
        if is_unlisted {
            self.warn(format!(
                "{}: the server list omits this server, {id}, which therefore agrees to its \
                 removal",
                listed[0].place
            ));
            listed.push(ensemble::unlisted_entry(&listed, id));
        }
        let own = ensemble::find_own(&listed, self.config.server.id, &id_source)?;
        self.apply_listed_tls_address(&listed[own])?;
        let place = listed[own].place.clone();
        let server = listed[own].server.clone();
        self.apply_listed_client_address(
            &place,
            server.client_address.as_deref(),
            server.client_port,
        )?;
        let others_have_ports = listed
            .iter()
            .all(|l| l.server.client_port.is_some() || l.server.id == server.id);
        if server.client_port.is_none()
            && others_have_ports
            && self.config.client.uses_port()
            && self.config.client.port > 0
        {
            // Add the client port only if all other entries have one. Clients read the membership,
            // and some would connect only to the servers whose entries have a port.
            let ClientSection { address, port, .. } = &self.config.client;
            let address = (!address.is_unspecified()).then(|| address.to_string());
            listed[own].server.client_address = address;
            listed[own].server.client_port = Some(*port);
        }
        if let Some((observer, at)) = self.role.take()
            && observer != server.observer
        {
            self.warn(format!(
                "{at}: ignoring peerType: it contradicts the role of server {} at {place}",
                server.id
            ));
        }
        let replication = &self.config.replication;
        let secret = match (
            &replication.peer_secret_file,
            self.set_at.get("replication.peer_secret_file"),
        ) {
            (Some(file), Some(place)) => Some(PeerSecretConfig::read(file, place)?),
            _ => None,
        };
        let certified =
            self.config.links.certificate.is_some() && !self.config.links.accept_uncertified;
        let mut ensemble = ensemble::validate(
            listed,
            server.id,
            replication.listen_on_all_addresses,
            secret,
            certified || self.may_lack_credentials(),
        )?;
        ensemble.is_unlisted = is_unlisted;
        ensemble.membership_path = self
            .membership_path
            .take()
            .filter(|_| self.config.features.reconfig);
        for text in ensemble::warnings(&ensemble) {
            self.warn(text);
        }
        self.config.ensemble = Some(ensemble);
        if self.may_lack_credentials() {
            return Ok(());
        }
        self.check_links(&server.host)
    }

    /// Checks that the peer TLS settings are complete and that their files can be loaded.
    fn check_links(&mut self, host: &str) -> Result<(), ConfigError> {
        let named = |key: &str| self.describe_key(key);
        let links = &self.config.links;
        if links.certificate.is_none() {
            let alone = [("links.key", &links.key), ("links.trust", &links.trust)]
                .into_iter()
                .find(|(_, file)| file.is_some());
            return match alone {
                Some((key, _)) => Err(ConfigError::Relation(format!(
                    "{} needs links.certificate (ssl.quorum.keyStore.location)",
                    named(key)
                ))),
                None => Ok(()),
            };
        }
        if links.trust.is_none() && !links.accept_uncertified {
            let what = format!(
                "{} needs links.trust (ssl.quorum.trustStore.location) to verify peers",
                named("links.certificate")
            );
            return Err(ConfigError::Relation(what));
        }
        let files = self.config.read_link_files()?;
        self.config.link_tls(&files, host).map_err(|error| {
            ConfigError::Relation(format!("{}: {error}", named("links.certificate")))
        })?;
        Ok(())
    }

    /// Applies the client address and port of this server's membership entry. A flag overrides the
    /// port; the file must agree with it.
    fn apply_listed_client_address(
        &mut self,
        place: &ConfigLocation,
        address: Option<&str>,
        port: Option<u16>,
    ) -> Result<(), ConfigError> {
        let Some(port) = port else { return Ok(()) };
        let from_flag = self.is_set("client.port")
            && matches!(
                self.set_at.get("client.port"),
                Some(ConfigLocation::Flag(_))
            );
        if self.is_set("client.port") && !from_flag && self.config.client.port != port {
            let what = format!(
                "client port {port} contradicts clientPort {}",
                self.config.client.port
            );
            return Err(ConfigError::Refused {
                place: place.clone(),
                what,
            });
        }
        let port = (!from_flag).then(|| port.to_string());
        for (key, value) in [
            ("client.port", port.as_deref()),
            ("client.address", address),
        ] {
            let Some(value) = value else { continue };
            self.set_key(key, value, "server.N", place.clone())?;
        }
        Ok(())
    }

    /// Applies the TLS port of this server's entry, like `secureClientPort`.
    fn apply_listed_tls_address(&mut self, own: &ListedMember) -> Result<(), ConfigError> {
        let Some(listener) = &own.tls_listener else {
            return Ok(());
        };
        let (address, port) = listener.rsplit_once(':').unwrap_or(("0.0.0.0", listener));
        let place = &own.place;
        let has_plain_port = own.server.client_port.is_some() || self.is_set("client.port");

        if self.is_set("client.tls_port") {
            let configured = self.config.client.tls_port;
            if port.parse() == Ok(configured) {
                return Ok(());
            }
            let what = format!(
                "TLS port {port} contradicts secureClientPort {configured}; remove one of them"
            );
            return Err(ConfigError::Refused {
                place: place.clone(),
                what,
            });
        }

        self.set_key("client.tls_port", port, "server.N", place.clone())?;
        if !self.is_set("client.tls_address") {
            let address = address.trim_matches(['[', ']']);
            self.set_key("client.tls_address", address, "server.N", place.clone())?;
        }
        self.config.client.plaintext &= has_plain_port;
        Ok(())
    }

    /// Checks the replication timeouts against each other.
    fn check_replication(&self) -> Result<(), ConfigError> {
        let replication = &self.config.replication;
        let beat = replication.heartbeat_ms;
        let election = replication.election_timeout_ms;
        if beat * 3 > election {
            let short = self.describe_key("replication.heartbeat_ms");
            let long = self.describe_key("replication.election_timeout_ms");
            let what = format!(
                "{short} = {beat} must be at most a third of {long} = {election}, so that one \
                 late heartbeat causes no election"
            );
            return Err(ConfigError::Relation(what));
        }
        if replication.leaderless_ms < 2 * election {
            let short = self.describe_key("replication.leaderless_ms");
            let long = self.describe_key("replication.election_timeout_ms");
            let what = format!(
                "{short} = {} must be at least twice {long} = {election}, to allow for an election",
                replication.leaderless_ms
            );
            return Err(ConfigError::Relation(what));
        }
        Ok(())
    }

    fn derive_timeouts(&mut self) -> Result<(), ConfigError> {
        let session = &mut self.config.session;
        // The protocol carries a timeout as a signed 32-bit number.
        let tick_ms = session.tick_time_ms;
        let ticks_ms = |ticks: u32| tick_ms.saturating_mul(ticks).min(i32::MAX as u32);
        if session.timeout_ms_min == 0 {
            session.timeout_ms_min = ticks_ms(2);
        }
        if session.timeout_ms_max == 0 {
            session.timeout_ms_max = ticks_ms(20);
        }
        let min = session.timeout_ms_min;
        let max = session.timeout_ms_max;
        if min > max {
            let shortest = self.describe_key("session.timeout_ms_min");
            let longest = self.describe_key("session.timeout_ms_max");
            return Err(ConfigError::Relation(format!(
                "{shortest} = {min} is above {longest} = {max}"
            )));
        }
        Ok(())
    }

    /// Checks that a list of cores has one for every event loop. `placement` checks the list
    /// against the machine.
    fn check_pinning(&self) -> Result<(), ConfigError> {
        let Pinning::Cpus(cpus) = &self.config.threads.pinning else {
            return Ok(());
        };
        let pipeline = usize::from(self.config.threads.is_dedicated(cpus.len()));
        let shards = self.config.threads.shards.unwrap_or(1);
        if shards + pipeline > cpus.len() {
            let what = format!(
                "{} lists {} cores for {} threads",
                self.describe_key("threads.pinning"),
                cpus.len(),
                shards + pipeline
            );
            return Err(ConfigError::Relation(what));
        }
        Ok(())
    }
}
