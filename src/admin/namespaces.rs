//! Traffic by application, for the metrics: by the paths that the operator has listed, and otherwise
//! by top-level node.
//!
//! The table of top-level nodes is bounded. A node loses its place to one that is in more use.

use crate::top::LoadSample;
use falconer_tree::path;
use std::collections::BTreeMap;

/// Maximum number of top-level nodes with an entry. The rest count as [`OTHER`].
const PLACES_MAX: usize = 100;
const OTHER: &str = "other";
/// The share of a node's use that is remembered from one tick to the next.
const USE_KEPT: f64 = 0.9;

/// Traffic below one path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NamespaceTraffic {
    pub read_bytes: u64,
    pub reads: u64,
    pub written_bytes: u64,
    pub writes: u64,
}

impl NamespaceTraffic {
    fn of(sample: &LoadSample) -> NamespaceTraffic {
        let mut traffic = NamespaceTraffic::default();
        let (bytes, count) = if sample.is_write {
            (&mut traffic.written_bytes, &mut traffic.writes)
        } else {
            (&mut traffic.read_bytes, &mut traffic.reads)
        };
        *bytes = sample.bytes.round() as u64;
        *count = sample.requests.round() as u64;
        traffic
    }

    fn add(&mut self, more: NamespaceTraffic) {
        self.read_bytes += more.read_bytes;
        self.reads += more.reads;
        self.written_bytes += more.written_bytes;
        self.writes += more.writes;
    }

    fn requests(&self) -> f64 {
        (self.reads + self.writes) as f64
    }
}

#[derive(Clone, PartialEq, Debug, Default)]
struct Place {
    traffic: NamespaceTraffic,
    recent_requests: f64,
}

/// A name is a path without its first slash.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Namespaces {
    listed: BTreeMap<String, NamespaceTraffic>,
    top_level: BTreeMap<String, Place>,
    /// The traffic that has had no place.
    other: Option<NamespaceTraffic>,
    /// All traffic outside the listed paths, including that of nodes that have lost their places.
    unlisted: Option<NamespaceTraffic>,
}

impl Namespaces {
    pub fn new(listed_paths: &[String]) -> Namespaces {
        let entry = |path: &String| (path[1..].to_owned(), NamespaceTraffic::default());
        Namespaces {
            listed: listed_paths.iter().map(entry).collect(),
            ..Namespaces::default()
        }
    }

    /// Counts the samples of one tick.
    pub fn tick(&mut self, samples: &[LoadSample]) {
        let mut by_name = BTreeMap::<&str, NamespaceTraffic>::new();
        for sample in samples {
            let Some(names) = sample
                .path
                .strip_prefix('/')
                .filter(|rest| !rest.is_empty())
            else {
                continue;
            };
            let traffic = NamespaceTraffic::of(sample);
            if let Some(listed) = self.listed_above(names) {
                listed.add(traffic);
                continue;
            }
            self.unlisted.get_or_insert_default().add(traffic);
            let top = names.split('/').next().unwrap_or_default();
            by_name.entry(top).or_default().add(traffic);
        }

        for place in self.top_level.values_mut() {
            place.recent_requests *= USE_KEPT;
        }
        // Those with a place first, so that they defend it with this tick's requests.
        let (known, new): (Vec<_>, Vec<_>) = by_name
            .into_iter()
            .partition(|(name, _)| self.top_level.contains_key(*name));
        for (name, traffic) in known.into_iter().chain(new) {
            self.count(name, traffic);
        }
    }

    fn listed_above(&mut self, names: &str) -> Option<&mut NamespaceTraffic> {
        let ends = names
            .match_indices('/')
            .map(|(at, _)| at)
            .chain([names.len()]);
        let mut prefixes = ends.map(|end| &names[..end]);
        let longest = prefixes.rfind(|prefix| self.listed.contains_key(*prefix))?;
        self.listed.get_mut(longest)
    }

    fn count(&mut self, name: &str, traffic: NamespaceTraffic) {
        // Reads do not validate their paths.
        let is_valid = name != OTHER && !name.is_empty() && path::validate(&format!("/{name}"));
        if !self.top_level.contains_key(name) && !(is_valid && self.make_room(traffic.requests())) {
            return self.other.get_or_insert_default().add(traffic);
        }
        let place = self.top_level.entry(name.into()).or_default();
        place.traffic.add(traffic);
        place.recent_requests += traffic.requests();
    }

    /// Returns whether there is a free place, after removing a node with fewer `requests`.
    fn make_room(&mut self, requests: f64) -> bool {
        if self.top_level.len() < PLACES_MAX {
            return true;
        }
        let uses = self
            .top_level
            .iter()
            .map(|(name, place)| (name, place.recent_requests));
        let least = uses.min_by(|(_, one), (_, other)| one.total_cmp(other));
        let least = least.filter(|(_, recent)| *recent < requests);
        let name = least.map(|(name, _)| name.clone());
        name.is_some_and(|name| self.top_level.remove(&name).is_some())
    }

    /// Leaves only the names that the operator has listed.
    pub(crate) fn hide_unlisted(&mut self) {
        self.top_level.clear();
        self.other = self.unlisted;
    }

    /// Returns the name under which a top-level node is shown after [`Self::hide_unlisted`].
    pub(crate) fn public_name<'n>(&self, name: &'n str) -> &'n str {
        if self.listed.contains_key(name) {
            name
        } else {
            OTHER
        }
    }

    pub fn traffic(&self) -> BTreeMap<&str, NamespaceTraffic> {
        let top_level = self
            .top_level
            .iter()
            .map(|(name, place)| (&**name, place.traffic));
        let listed = self
            .listed
            .iter()
            .map(|(name, traffic)| (&**name, *traffic));
        let mut all: BTreeMap<_, _> = top_level.chain(listed).collect();
        if let Some(other) = self.other {
            all.entry(OTHER).or_default().add(other);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads(path: &str, requests: f64) -> LoadSample {
        LoadSample {
            path: path.into(),
            requests,
            ..LoadSample::default()
        }
    }

    fn counts(namespaces: &Namespaces) -> Vec<(&str, u64)> {
        let traffic = namespaces.traffic().into_iter();
        traffic
            .map(|(name, traffic)| (name, traffic.reads))
            .collect()
    }

    #[test]
    fn only_listed_paths_keep_their_names() {
        let mut namespaces = Namespaces::new(&["/a".into(), "/a/b".into(), "/c/d".into()]);
        let paths = ["/a/x", "/a/b", "/a/b/x", "/a/bb", "/c/x", "/secret"];
        namespaces.tick(&paths.map(|path| reads(path, 1.0)));
        let listed = [("a", 2), ("a/b", 2), ("c", 1), ("c/d", 0), ("secret", 1)];
        assert_eq!(counts(&namespaces), listed);
        namespaces.hide_unlisted();
        assert_eq!(
            counts(&namespaces),
            [("a", 2), ("a/b", 2), ("c/d", 0), ("other", 2)]
        );
    }

    #[test]
    fn a_node_in_use_gets_a_place_and_keeps_it() {
        let mut namespaces = Namespaces::default();
        for tick in 0..20 {
            let probes = (0..150).map(|number| reads(&format!("/probe-{tick}-{number}"), 1.0));
            let application = (tick >= 5).then(|| reads("/zk-app/x", 10.0));
            namespaces.tick(&probes.chain(application).collect::<Vec<_>>());
        }
        assert_eq!(namespaces.traffic().len(), PLACES_MAX + 1);
        assert_eq!(namespaces.traffic()["zk-app"].reads, 150);
        namespaces.hide_unlisted();
        assert_eq!(counts(&namespaces), [("other", 20 * 150 + 150)]);
    }
}
