//! The sessions that one core has decoded, by the text of their cookie.

use pontoon_base::recent::Recent;

const BYTES_MAX: usize = 16 << 20;
/// A decoded session takes about so many times the size of its record, and this much more.
const RECORD_FACTOR: usize = 6;
const ENTRY_BYTES: usize = 3 << 10;
const INSERTS_PER_SWEEP_MIN: usize = 64;

pub(super) struct Decoded<S> {
    sessions: Recent<String, S>,
    /// At least as many as the last sweep has kept, so that an insert takes constant time on average.
    inserts_until_sweep: usize,
}

impl<S> Decoded<S> {
    pub(super) fn new() -> Self {
        Self { sessions: Recent::new(BYTES_MAX), inserts_until_sweep: INSERTS_PER_SWEEP_MIN }
    }

    pub(super) fn get(&mut self, cookie: &str) -> Option<&mut S> {
        self.sessions.get(cookie)
    }

    /// Now and then it drops the sessions that have ended, with their tokens. A logout may happen at any core of any peer.
    pub(super) fn insert(
        &mut self,
        cookie: String,
        session: S,
        record_bytes: usize,
        is_live: impl Fn(&S) -> bool,
    ) {
        if self.inserts_until_sweep == 0 {
            self.sessions.retain(|_, session| is_live(session));
            self.inserts_until_sweep = self.sessions.iter().count().max(INSERTS_PER_SWEEP_MIN);
        }
        self.inserts_until_sweep -= 1;
        self.sessions.insert(cookie, session, record_bytes * RECORD_FACTOR + ENTRY_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_sessions_do_not_accumulate() {
        let mut decoded = Decoded::new();
        for number in 0..1000_u32 {
            decoded.insert(number.to_string(), number, 100, |session| *session == 0);
            assert!(decoded.sessions.iter().count() <= INSERTS_PER_SWEEP_MIN + 1);
        }
        assert_eq!(decoded.get("0").copied(), Some(0));
    }
}
