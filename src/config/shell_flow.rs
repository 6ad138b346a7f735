//! Decides which commands of a shell script would run, as far as that is possible without running
//! any.

use std::ops::Not;
use std::path::Path;

/// Stands for text that only running the script would reveal. No shell variable can contain this
/// character.
pub(crate) const UNKNOWN: char = '\0';

/// Three-valued logic, in which `min` is "and" and `max` is "or".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Truth {
    No,
    Maybe,
    Yes,
}

impl From<bool> for Truth {
    fn from(is_true: bool) -> Truth {
        if is_true { Truth::Yes } else { Truth::No }
    }
}

impl Not for Truth {
    type Output = Truth;

    fn not(self) -> Truth {
        if self == Truth::Maybe {
            self
        } else {
            (self == Truth::No).into()
        }
    }
}

/// What ends a simple command.
#[derive(Clone, Copy)]
pub(crate) enum Separator {
    Sequence,
    And,
    Or,
    /// A pipe, `&` or an opening parenthesis.
    Subshell,
}

/// An open compound command, such as `if`.
struct Block {
    /// Whether its current branch runs.
    runs: Truth,
    /// Whether the condition of an earlier branch was true.
    has_matched: Truth,
}

pub(crate) struct ControlFlow {
    blocks: Vec<Block>,
    /// Whether the script has got this far without `return` or `exit`.
    continues: Truth,
    /// Whether the preceding separator lets the command run.
    guard: Truth,
    /// Whether the last command succeeded.
    status: Truth,
}

impl ControlFlow {
    /// `runs`: whether the script runs at all.
    pub(crate) fn new(runs: Truth) -> ControlFlow {
        ControlFlow {
            blocks: Vec::new(),
            continues: runs,
            guard: Truth::Yes,
            status: Truth::Yes,
        }
    }

    /// Applies the keywords at the start of a command, and returns the remaining words.
    pub(crate) fn enter<'w>(&mut self, mut words: &'w [String]) -> &'w [String] {
        while let [keyword, rest @ ..] = words {
            match (keyword.as_str(), self.blocks.last_mut()) {
                // A branch that the guard skips counts as matched, so that no later one runs.
                ("if", _) => self.open(self.guard, !self.guard),
                ("then", Some(block)) => {
                    *block = Block {
                        runs: block.runs.min(self.status),
                        has_matched: block.has_matched.max(self.status),
                    };
                }
                ("elif" | "else", Some(block)) => block.runs = !block.has_matched,
                ("case" | "for" | "while" | "until" | "{", _) => {
                    self.open(self.guard.min(Truth::Maybe), Truth::No)
                }
                ("function", _) if rest.last().is_some_and(|word| word == "{") => {
                    self.open(Truth::Maybe, Truth::No)
                }
                ("fi" | "esac" | "done" | "}", _) => {
                    self.blocks.pop();
                    self.status = Truth::Maybe;
                }
                ("do", _) => {}
                ("return" | "exit", _) => self.continues = self.continues.min(!self.runs()),
                _ => break,
            }
            words = rest;
        }
        // The lines of a here-document look like commands.
        if words.iter().any(|word| word.starts_with("<<")) {
            self.continues = self.continues.min(Truth::Maybe);
        }
        words
    }

    fn open(&mut self, runs: Truth, has_matched: Truth) {
        self.blocks.push(Block { runs, has_matched });
        self.guard = Truth::Yes;
    }

    /// Returns the number of open blocks.
    pub(crate) fn depth(&self) -> usize {
        self.blocks.len()
    }

    /// Whether the current command runs.
    pub(crate) fn runs(&self) -> Truth {
        self.blocks
            .iter()
            .map(|block| block.runs)
            .fold(self.continues.min(self.guard), Truth::min)
    }

    /// Moves past the current command, whose words [`ControlFlow::enter`] has returned.
    pub(crate) fn leave(&mut self, words: &[String], separator: Separator) {
        if !words.is_empty() {
            self.status = match (self.guard, succeeds(words)) {
                (Truth::No, _) => self.status,
                (Truth::Yes, status) => status,
                (Truth::Maybe, _) => Truth::Maybe,
            };
        }
        self.guard = match separator {
            // A line may end after `&&` or `||`.
            Separator::Sequence if words.is_empty() => self.guard,
            Separator::Sequence => Truth::Yes,
            Separator::And => self.status,
            Separator::Or => !self.status,
            Separator::Subshell => Truth::Maybe,
        };
    }
}

/// Whether a command exits with status 0.
fn succeeds(words: &[String]) -> Truth {
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        _ if words
            .iter()
            .any(|word| word.contains([UNKNOWN, '*', '?', '~'])) =>
        {
            Truth::Maybe
        }
        ["[", ref test @ .., "]"] | ["[[", ref test @ .., "]]"] | ["test", ref test @ ..] => {
            holds(test)
        }
        _ => Truth::Maybe,
    }
}

/// Evaluates the arguments of `test`.
fn holds(test: &[&str]) -> Truth {
    match *test {
        [a, "=" | "==", b] => (a == b).into(),
        [a, "!=", b] => (a != b).into(),
        ["!", ref rest @ ..] => !holds(rest),
        // An unquoted empty variable leaves only the operator.
        ["-z"] => Truth::Yes,
        ["-z", text] => text.is_empty().into(),
        ["-n", text] => (!text.is_empty()).into(),
        ["-e" | "-r", path] => Path::new(path).exists().into(),
        ["-f", path] => Path::new(path).is_file().into(),
        ["-d", path] => Path::new(path).is_dir().into(),
        _ => Truth::Maybe,
    }
}
