//! Decides which sources to keep where a bound, in memory or in the log, has no room for all.

/// What a source competes with.
#[derive(Debug, Clone, Copy)]
pub struct Rank {
    pub limiter: u64,
    pub worth: f64,
}

/// Keeps `room` items, and returns the others. Half of the room is divided evenly among the limiters, so that a flood at one
/// cannot displace all sources of another. The rest goes to the highest worth.
pub fn split_off_worst<T>(items: &mut Vec<T>, room: usize, rank: impl Fn(&T) -> Rank) -> Vec<T> {
    if items.len() <= room {
        return Vec::new();
    }
    let mut ranked: Vec<_> = items.drain(..).map(|item| (rank(&item), item)).collect();
    let best_first = |one: &(Rank, T), other: &(Rank, T)| other.0.worth.total_cmp(&one.0.worth);
    let is_same_limiter = |one: &(Rank, T), other: &(Rank, T)| one.0.limiter == other.0.limiter;
    ranked.sort_unstable_by_key(|(rank, _)| rank.limiter);
    let reserved = room / 2 / ranked.chunk_by(is_same_limiter).count();
    for sources in ranked.chunk_by_mut(is_same_limiter) {
        if sources.len() > reserved {
            sources.select_nth_unstable_by(reserved, best_first);
        }
        for (rank, _) in sources.iter_mut().take(reserved) {
            rank.worth = f64::INFINITY;
        }
    }
    ranked.select_nth_unstable_by(room, best_first);
    items.extend(ranked.into_iter().map(|(_, item)| item));
    items.split_off(room)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limiter_keeps_its_best_and_the_rest_goes_by_worth() {
        let mut items: Vec<u32> = (0..10).chain(100..200).collect();
        let rank = |item: &u32| Rank { limiter: (item / 100).into(), worth: (*item).into() };
        assert_eq!(split_off_worst(&mut items, 8, rank).len(), 102);
        items.sort_unstable();
        assert_eq!(items, [8, 9, 194, 195, 196, 197, 198, 199]);
        assert_eq!(split_off_worst(&mut items, 0, rank).len(), 8);
    }
}
