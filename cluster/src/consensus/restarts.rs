//! Whether acknowledged writes may have been lost because voters were put back from old copies of their data.
//!
//! A peer cannot tell a copy from its own data. But a write is lost only if a voter that had it restarts, and helps a leader to a
//! quorum before it has caught up. Such a leader skips a random range of revisions, so that an `ETag` or a watch position of the
//! lost writes matches nothing.

use parking_lot::Mutex;

#[derive(Default)]
struct State {
    /// See [`Restarts::may_have_forgotten`].
    restarted: bool,
    /// The term in which this peer leads with a quorum at present.
    confirmed_term: Option<u64>,
    /// The term in which a skip is due.
    due: Option<u64>,
    /// The term and the id of the last skip.
    skip: Option<(u64, u64)>,
}

pub(crate) struct Restarts(Mutex<State>);

impl Restarts {
    pub(crate) fn new(has_data: bool) -> Self {
        Self(Mutex::new(State { restarted: has_data, ..State::default() }))
    }

    /// This peer started with data, and has not applied a new entry since.
    pub(crate) fn may_have_forgotten(&self) -> bool {
        self.0.lock().restarted
    }

    pub(crate) fn set_confirmed_term(&self, term: Option<u64>) {
        self.0.lock().confirmed_term = term;
    }

    /// A peer that may have forgotten writes has voted for this one in `term`, or accepted it as the leader.
    pub(crate) fn note_support(&self, term: u64) {
        let mut known = self.0.lock();
        if known.confirmed_term != Some(term) {
            known.due = known.due.max(Some(term));
        }
    }

    /// The id of the skip that must precede this peer's commands in `term`; 0 for none.
    pub(crate) fn skip_id(&self, term: u64, random: impl FnOnce() -> u64) -> u64 {
        let mut known = self.0.lock();
        let id = known.skip.filter(|(of, _)| *of == term).map(|(_, id)| id);
        if known.due.take_if(|due| *due <= term) == Some(term) || known.restarted && id.is_none() {
            return known.skip.insert((term, random().max(1))).1;
        }
        id.unwrap_or(0)
    }

    /// This peer has applied an entry that was appended after its start.
    pub(crate) fn note_new_entry(&self) {
        self.0.lock().restarted = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_skips_when_its_quorum_may_have_forgotten_writes() {
        let restarts = Restarts::new(false);
        assert_eq!(restarts.skip_id(1, || 7), 0, "nobody has restarted");
        restarts.note_support(2);
        assert_eq!(restarts.skip_id(3, || 7), 0, "that election was lost");
        restarts.note_support(4);
        restarts.set_confirmed_term(Some(4));
        assert_eq!([7, 8].map(|id| restarts.skip_id(4, || id)), [7, 7]);
        restarts.note_support(4);
        assert_eq!(restarts.skip_id(4, || 8), 7, "a follower returns to a leader with a quorum");
        restarts.set_confirmed_term(None);
        restarts.note_support(4);
        assert_eq!(restarts.skip_id(4, || 9), 9, "the others may have had another leader");
        assert_eq!([7, 8].map(|id| Restarts::new(true).skip_id(1, || id)), [7, 8]);
    }
}
