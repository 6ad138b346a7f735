//! Client authentication settings: SASL logins, super users and required schemes. A zoo.cfg spreads
//! these over several keys, some of which have a meaning only in combination.

use crate::builder::ConfigBuilder;
use crate::settings::SaslSection;
use crate::values::parse_list;
use falconer_auth::principals::PrincipalMapper;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::jaas::{BadJaas, JaasSection, KerberosService, ServerLogins};
use falconer_client::config::password::is_open;
use falconer_client::config::text_file::read;
use falconer_host::user::{own_uid, user_name};
use std::collections::BTreeMap;
use std::path::Path;

impl SaslSection {
    /// Whether any client can authenticate with SASL.
    pub fn has_users(&self) -> bool {
        !self.users.0.is_empty() || self.kerberos.is_some()
    }

    /// Parses the principal mapping rules. The caller prefixes an error with the location of the
    /// setting.
    pub fn naming(&self) -> Result<PrincipalMapper, String> {
        let mut naming = PrincipalMapper::new(&self.principal_rules)?;
        naming.removes_host = self.remove_host;
        naming.removes_realm = self.remove_realm;
        Ok(naming)
    }

    /// Reads the JAAS file and applies the settings that override it. `named` formats a key with
    /// its source.
    pub(crate) fn logins(
        &self,
        system_properties: &BTreeMap<String, String>,
        named: impl Fn(&str) -> String,
        warnings: &mut Vec<String>,
    ) -> Result<ServerLogins, ConfigError> {
        let mut found = None;
        if let Some(file) = &self.jaas_file {
            let about =
                |what: String| format!("{}: {} {what}", named("sasl.jaas_file"), file.display());
            found = self
                .read_jaas(&read(file)?, system_properties)
                .map_err(|what| ConfigError::Relation(about(what)))?;
            match &found {
                None => warnings.push(about(format!(
                    "has no section {}, so it defines no SASL users",
                    self.jaas_section
                ))),
                Some(logins) if *logins == ServerLogins::default() => {
                    warnings.push(about(
                        BadJaas::NoUsers(self.jaas_section.clone()).to_string(),
                    ));
                }
                Some(logins) if !logins.users.0.is_empty() && is_open(file) => {
                    warnings.push(about(format!("contains passwords and {}", exposure(file))));
                }
                Some(_) => {}
            }
        }
        match (&self.keytab, self.principal.clone()) {
            (Some(keytab), principal) => {
                found.get_or_insert_default().kerberos = Some(KerberosService {
                    keytab: keytab.clone(),
                    principal,
                })
            }
            (None, Some(_)) => {
                return Err(ConfigError::Relation(format!(
                    "{}: the principal needs a keytab; set sasl.keytab",
                    named("sasl.principal")
                )));
            }
            (None, None) => {}
        }
        let Some(mut logins) = found else {
            return Ok(ServerLogins::default());
        };
        if let Some(KerberosService { keytab, .. }) = &logins.kerberos {
            let key = named(if self.keytab.is_some() {
                "sasl.keytab"
            } else {
                "sasl.jaas_file"
            });
            let unusable = |error| {
                ConfigError::Relation(format!(
                    "{key}: unusable keytab: cannot open {}: {error}",
                    keytab.display()
                ))
            };
            std::fs::File::open(keytab).map_err(unusable)?;
            warnings.extend(is_open(keytab).then(|| {
                format!(
                    "{key}: the keytab {} {}",
                    keytab.display(),
                    exposure(keytab)
                )
            }));
        }
        if !self.super_password.0.is_empty() {
            logins.add_user("super", &self.super_password);
        }
        Ok(logins)
    }

    /// Returns the contents of the server's section, or `None` if there is none. The caller
    /// prefixes an error with the file name.
    fn read_jaas(
        &self,
        text: &str,
        system_properties: &BTreeMap<String, String>,
    ) -> Result<Option<ServerLogins>, String> {
        let mut section = match JaasSection::parse(text, &self.jaas_section) {
            Err(BadJaas::NoSection(_)) => return Ok(None),
            section => section.map_err(|error| error.to_string())?,
        };
        section.expand(|name| {
            system_properties
                .get(name)
                .cloned()
                .or_else(|| builtin_property(name))
        })?;
        section
            .server_logins()
            .map(Some)
            .map_err(|error| error.to_string())
    }
}

/// Returns the value of a system property that every JVM defines.
fn builtin_property(name: &str) -> Option<String> {
    match name {
        "/" | "file.separator" => Some("/".into()),
        "user.dir" => Some(std::env::current_dir().ok()?.display().to_string()),
        "user.home" => Some(std::env::home_dir()?.display().to_string()),
        // Containers and init systems often leave `USER` unset.
        "user.name" => std::env::var("USER").ok().or_else(|| user_name(own_uid()?)),
        _ => None,
    }
}

/// Describes a file for which [`is_open`] is true, with the remedy. This is only a warning, because
/// container platforms mount secrets so.
fn exposure(file: &Path) -> String {
    format!(
        "is accessible to all users; run `chmod o= {}`",
        falconer_wire::shell::quote(file.display())
    )
}

/// Collects the authentication keys of a zoo.cfg that must be interpreted together.
#[derive(Default)]
pub(crate) struct ZooAuthKeys {
    enforce: Option<(ConfigLocation, bool)>,
    schemes: Option<(ConfigLocation, String)>,
    require_sasl: Option<ConfigLocation>,
    super_users: Vec<(ConfigLocation, String)>,
    providers: Vec<(ConfigLocation, String)>,
}

impl ZooAuthKeys {
    /// Records the property if it is one of these keys, and returns whether it is.
    pub(crate) fn take(&mut self, key: &str, value: &str, place: &ConfigLocation) -> bool {
        let is_true = value.eq_ignore_ascii_case("true");
        match key {
            "enforce.auth.enabled" => self.enforce = Some((place.clone(), is_true)),
            "enforce.auth.schemes" => {
                let has_schemes = !parse_list(value).is_empty();
                self.schemes = has_schemes.then(|| (place.clone(), value.into()));
            }
            "sessionRequireClientSASLAuth" => self.require_sasl = is_true.then(|| place.clone()),
            _ if key == "superUser" || key.starts_with("superUser.") => {
                self.super_users.push((place.clone(), value.into()))
            }
            _ if key.starts_with("authProvider.") => match value.rsplit('.').next() {
                Some("SASLAuthenticationProvider") => {
                    self.providers.push((place.clone(), "sasl".into()))
                }
                Some("X509AuthenticationProvider") => {
                    self.providers.push((place.clone(), "x509".into()))
                }
                _ => return false,
            },
            _ => return false,
        }
        true
    }

    /// Converts the collected keys into settings.
    pub(crate) fn finish(self, builder: &mut ConfigBuilder) -> Result<(), ConfigError> {
        let mut set = |key: &str, value: &str, place: &ConfigLocation| {
            builder.set_key(key, value, key, place.clone())
        };
        for (key, items) in [
            ("sasl.super_users", self.super_users),
            ("auth.schemes", self.providers),
        ] {
            if let Some((place, _)) = items.last() {
                set(
                    key,
                    &items
                        .iter()
                        .map(|(_, item)| item.as_str())
                        .collect::<Vec<_>>()
                        .join(","),
                    place,
                )?;
            }
        }
        match (self.require_sasl, self.enforce, self.schemes) {
            (Some(place), ..) => set("auth.required", "sasl", &place),
            (None, Some((_, true)), Some((place, schemes))) => {
                set("auth.required", &schemes, &place)
            }
            (None, Some((place, true)), None) => {
                let what =
                    "enforce.auth.enabled needs enforce.auth.schemes: digest, sasl or x509".into();
                Err(ConfigError::Refused { place, what })
            }
            (None, None, Some((place, _))) => {
                let what = "enforce.auth.schemes has no effect without enforce.auth.enabled; set \
                            that to true or false"
                    .into();
                Err(ConfigError::Refused { place, what })
            }
            (None, Some((_, false)), _) | (None, None, None) => Ok(()),
        }
    }
}
