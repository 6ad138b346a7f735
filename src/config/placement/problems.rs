//! Collects what an operator must know about a placement: settings that cannot be honoured, and
//! results that will be slow.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Caution,
    Unmet,
    Fatal,
}

#[derive(Default)]
pub(super) struct PlacementProblems(Vec<(Severity, String)>);

impl PlacementProblems {
    /// The settings are honoured, but the result is probably not intended.
    pub(super) fn caution(&mut self, text: String) {
        self.0.push((Severity::Caution, text));
    }

    /// A setting is not honoured in full, but the server can run.
    pub(super) fn unmet(&mut self, text: String) {
        self.0.push((Severity::Unmet, text));
    }

    pub(super) fn fatal(&mut self, text: String) {
        self.0.push((Severity::Fatal, text));
    }

    /// Returns the warnings, or the first error. With `is_strict`, an unmet setting is an error.
    pub(super) fn check(&self, is_strict: bool) -> Result<Vec<String>, String> {
        let error_from = if is_strict {
            Severity::Unmet
        } else {
            Severity::Fatal
        };
        self.0
            .iter()
            .map(|(severity, text)| {
                if *severity >= error_from {
                    Err(text.clone())
                } else {
                    Ok(text.clone())
                }
            })
            .collect()
    }
}
