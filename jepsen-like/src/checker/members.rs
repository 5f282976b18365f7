//! `members`: under any fault, a joining peer becomes a voter and a removed peer leaves the membership. Reads through that
//! peer are checked with all others.

use crate::journal::GuestMembership;

/// What is wrong.
pub(crate) fn check(stays: &[GuestMembership]) -> Vec<String> {
    let mut wrong = Vec::new();
    if stays.is_empty() {
        wrong.push("no peer has joined: the run is inconclusive".to_owned());
    }
    for GuestMembership { start, end, how, problem, .. } in stays {
        if let Some(problem) = problem {
            wrong.push(format!("[{start} to {end}, a guest that {how}] {problem}"));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Timestamp;

    #[test]
    fn a_guest_that_is_stuck_is_told_of() {
        let stay = |problem: Option<&str>| {
            let (how, problem) = ("Leaves".to_owned(), problem.map(ToOwned::to_owned));
            GuestMembership { start: Timestamp(1), end: Timestamp(2), settled: None, how, problem }
        };
        assert_eq!(check(&[stay(None)]), Vec::<String>::new());
        assert!(check(&[stay(None), stay(Some("has no vote"))])[0].contains("has no vote"));
        assert_eq!(check(&[]).len(), 1);
    }
}
