//! The numbered commands that `history` lists and `redo` repeats. The oldest are dropped, so that
//! an endless script needs no more memory than a short one.

use std::collections::VecDeque;

const LINES_MAX: usize = 10_000;
const BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(super) struct ShellHistory {
    lines: VecDeque<String>,
    bytes: usize,
    /// The number of the first of `lines`.
    first: usize,
}

impl ShellHistory {
    pub(super) fn push(&mut self, line: &str) {
        while (self.lines.len() >= LINES_MAX || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= oldest.len();
            self.first += 1;
        }
        self.bytes += line.len();
        self.lines.push_back(line.into());
    }

    pub(super) fn remove_last(&mut self) {
        self.bytes -= self.lines.pop_back().map_or(0, |line| line.len());
    }

    pub(super) fn get(&self, number: usize) -> Option<&String> {
        self.lines.get(number.checked_sub(self.first)?)
    }

    pub(super) fn numbered(&self) -> impl Iterator<Item = (usize, &String)> {
        (self.first..).zip(&self.lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_keeps_its_number_when_older_ones_are_dropped() {
        let mut history = ShellHistory::default();
        for number in 0..LINES_MAX + 5 {
            history.push(&format!("get /{number}"));
        }
        assert_eq!(history.get(4), None);
        assert_eq!(history.get(5).unwrap(), "get /5");
        assert_eq!(history.numbered().count(), LINES_MAX);
    }
}
