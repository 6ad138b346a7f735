//! The one State of a server, at the end of the last batch that was applied.
//! Refuses to show half a batch.

use crate::pipeline::committed::Committed;
use crate::tree::snapshot::BadSnapshot;
use crate::tree::{State, View};
use crate::wire::batch::{Batch, Position};
use std::sync::Arc;

/// Parts of the tree that are looked at beside a batch, when memory is given back: some 10 us.
const PARTS_PER_BATCH: usize = 2;
/// And when session clocks are looked at: less than a millisecond.
const PARTS_PER_TICK: usize = 64;

/// See the module heading.
pub struct Tree {
    /// None while it is lent.
    state: Option<Box<State>>,
    /// See [`State::memory_bytes`], from when it was last lent.
    lent_bytes: usize,
    /// What the cores see once they have passed that batch.
    view: Arc<View>,
    position: Position,
}

impl Tree {
    pub fn new(mut state: State, position: Position) -> Tree {
        assert_eq!(state.applied(), position.zxid, "the State is where the log ends");
        Tree { view: state.publish(), state: Some(Box::new(state)), lent_bytes: 0, position }
    }

    pub fn state(&self) -> &State {
        self.state.as_ref().expect("nobody asks while it is lent")
    }

    pub(super) fn state_mut(&mut self) -> &mut State {
        self.state.as_mut().expect("nothing is applied while it is lent")
    }

    /// See [`State::memory_bytes`].
    pub fn memory_bytes(&self) -> usize {
        self.state.as_ref().map_or(self.lent_bytes, |state| state.memory_bytes())
    }

    /// Another thread checks a request or applies the next batch. View and position stay as they are.
    pub(super) fn lend(&mut self) -> Box<State> {
        self.lent_bytes = self.memory_bytes();
        self.state.take().expect("it is lent to one at a time")
    }

    pub(super) fn is_lent(&self) -> bool {
        self.state.is_none()
    }

    /// `committed`: what it has applied meanwhile.
    pub(super) fn take_back(&mut self, state: Box<State>, committed: Option<&Committed>) {
        self.state = Some(state);
        if let Some(committed) = committed {
            (self.position, self.view) = (committed.batch().expect("it was lent for one").position(), committed.view().clone());
        }
    }

    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    pub fn position(&self) -> Position {
        self.position
    }

    /// `boot` and `server`: those of this run, as origins name them.
    pub(super) fn apply(&mut self, batch: Arc<Batch>, boot: u32, server: u16) -> Committed {
        self.position = batch.position();
        self.state_mut().tidy(PARTS_PER_BATCH);
        let committed = Committed::new(self.state_mut(), batch, boot, server);
        self.view = committed.view().clone();
        committed
    }

    /// Another State takes the place of this one, as `batch` says, or none could be made.
    pub(super) fn replace(&mut self, made: Result<State, BadSnapshot>, batch: Arc<Batch>) -> Committed {
        let before = self.view.clone();
        self.position = batch.position();
        let result = self.state_mut().take_on(made, batch.position().zxid);
        assert_eq!(self.state().applied(), self.position.zxid, "it was made for this batch");
        let committed = Committed::replaced(self.state_mut(), before, batch, result);
        self.view = committed.view().clone();
        committed
    }

    /// Goes on giving memory back when nothing is committed. None: there is nothing to do.
    pub(super) fn tidy(&mut self) -> Option<Committed> {
        if !self.state_mut().tidy(PARTS_PER_TICK) && !self.state().has_garbage() {
            return None;
        }
        self.view = self.state_mut().publish();
        Some(Committed::nothing(self.view.clone()))
    }
}
