//! Maps the paths of a trace to those of one copy on the server, whose sequential nodes get other
//! numbers than in the recording.
//!
//! Any other name that ends in ten digits gets a letter for the first of them, so that it never
//! equals a name that the server assigns.

use crate::trace::split_sequence;
use std::collections::HashMap;

pub(crate) struct SequenceNames {
    root: String,
    /// The assigned number of each existing sequential node, by its recorded path.
    assigned: HashMap<String, String>,
}

impl SequenceNames {
    pub(crate) fn new(root: String) -> SequenceNames {
        SequenceNames {
            root,
            assigned: HashMap::new(),
        }
    }

    pub(super) fn insert(&mut self, recorded: &str, created: &str) {
        self.assigned
            .extend(split_sequence(created).map(|(_, digits)| (recorded.into(), digits.into())));
    }

    pub(super) fn remove(&mut self, recorded: &str) {
        self.assigned.remove(recorded);
    }

    /// Appends the path on the server.
    pub(crate) fn write_path(&self, recorded: &str, out: &mut String) {
        out.push_str(&self.root);
        let mut end = 0;
        for name in recorded.split('/').skip(1).filter(|name| !name.is_empty()) {
            end += 1 + name.len();
            let Some((stem, digits)) = split_sequence(name) else {
                out.extend(["/", name]);
                continue;
            };
            out.extend(["/", stem]);
            match self.assigned.get(&recorded[..end]) {
                Some(assigned) => out.push_str(assigned),
                None => {
                    out.push(char::from(digits.as_bytes()[0] - b'0' + b'q'));
                    out.push_str(&digits[1..]);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_numbers_become_assigned_ones_or_cannot_collide() {
        let mut names = SequenceNames::new("/r".into());
        names.insert("/q/n-0000000007", "/r/q/n-0000000001");
        let paths = ["/", "/q/n-0000000007/a", "/q/n-0000000001"].map(|recorded| {
            let mut path = String::new();
            names.write_path(recorded, &mut path);
            path
        });
        assert_eq!(paths, ["/r", "/r/q/n-0000000001/a", "/r/q/n-q000000001"]);
    }
}
