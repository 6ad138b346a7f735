//! Parses the membership lines of a zoo.cfg or its dynamic configuration file: `server.N`,
//! `group.N` and `weight.N`.

use crate::ensemble::ListedMember;
use crate::zoo_property::Property;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_wire::members::Member;
use std::collections::BTreeMap;

/// The membership lines read so far.
#[derive(Default)]
pub(crate) struct MembershipLines {
    listed: Vec<ListedMember>,
    groups: BTreeMap<u16, (ConfigLocation, u64)>,
    weights: BTreeMap<u16, (ConfigLocation, u64)>,
}

impl MembershipLines {
    /// Records a property for which [`crate::known::is_membership`] is true.
    pub(crate) fn take(
        &mut self,
        key: &str,
        property: &Property,
        place: &ConfigLocation,
    ) -> Result<(), ConfigError> {
        let value = property.value.trim();
        let bad = |allowed: &str| ConfigError::BadValue {
            place: place.clone(),
            key: property.key.clone(),
            value: value.into(),
            allowed: allowed.into(),
        };
        let (kind, name) = key.split_once('.').expect("membership keys contain a dot");
        match kind {
            "server" => {
                let (plain, tls) = match value.match_indices(';').nth(1) {
                    Some((at, _)) => (&value[..at], value[at + 1..].trim()),
                    None => (value, ""),
                };
                let parsed = Member::parse(name, plain);
                let server = parsed.ok_or_else(|| {
                    bad("server.ID = \
                         HOST:PORT:PORT[:participant|observer][;[ADDRESS:]CLIENTPORT], ID 0 to \
                         65534")
                })?;
                self.listed.push(ListedMember {
                    place: place.clone(),
                    server,
                    group: None,
                    tls_listener: (!tls.is_empty()).then(|| tls.into()),
                });
            }
            "group" => {
                let allowed = "group.N = ID:ID:..., each server in one group";
                let group = name.parse().map_err(|_| bad(allowed))?;
                for id in value.split(':') {
                    let id = id.trim().parse().map_err(|_| bad(allowed))?;
                    if let Some((before, _)) = self.groups.insert(id, (place.clone(), group)) {
                        let what = format!("server {id} is already in a group, at {before}");
                        return Err(ConfigError::Refused {
                            place: place.clone(),
                            what,
                        });
                    }
                }
            }
            _ => {
                let allowed = "weight.ID = 0 to 4294967295";
                let id = name.parse().map_err(|_| bad(allowed))?;
                let weight = value.parse::<u32>().map_err(|_| bad(allowed))?;
                self.weights.insert(id, (place.clone(), weight.into()));
            }
        }
        Ok(())
    }

    /// Returns the servers in file order with their groups and weights.
    pub(crate) fn finish(mut self) -> Result<Vec<ListedMember>, ConfigError> {
        for l in &mut self.listed {
            l.group = self.groups.remove(&l.server.id).map(|(_, group)| group);
            l.server.weight = self
                .weights
                .remove(&l.server.id)
                .map_or(1, |(_, weight)| weight);
        }
        // A standalone server does not vote, so stray group and weight lines are harmless.
        if self.listed.len() > 1
            && let Some((id, (place, _))) = self.groups.into_iter().chain(self.weights).next()
        {
            return Err(ConfigError::Refused {
                place,
                what: format!("there is no server.{id}"),
            });
        }
        Ok(self.listed)
    }
}
