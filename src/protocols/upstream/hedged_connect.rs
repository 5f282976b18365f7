//! Hedged connecting: staggered connection attempts to several servers, of which the first success wins.
//!
//! As in Happy Eyeballs (RFC 8305, section 5), the next attempt starts at once after a failure, and otherwise after a delay.

use std::pin::Pin;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::timeout;

/// The delay before another server is tried, multiplied by the number of pending attempts.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// A connection in the making.
pub type Dial<'a, C, E> = Pin<Box<dyn Future<Output = Result<C, E>> + Send + 'a>>;

/// Returns the first connection that succeeds among the attempts that `next` starts, with its server, and cancels the
/// others. `lost` is called for each server that failed or was too slow. `None` if all have failed.
pub async fn race<'a, T: Copy, C, E>(
    mut next: impl FnMut() -> Option<(T, Dial<'a, C, E>)>,
    mut lost: impl FnMut(T, Option<E>),
) -> Option<(T, C)> {
    let mut dials = FuturesUnordered::new();
    let mut asked: Vec<Option<T>> = Vec::new();
    loop {
        let begun = next();
        let has_more = begun.is_some();
        if let Some((who, dial)) = begun {
            let number = asked.len();
            asked.push(Some(who));
            dials.push(async move { (number, dial.await) });
        }
        let ended = if has_more {
            let delay =
                ATTEMPT_DELAY.saturating_mul(u32::try_from(dials.len()).unwrap_or(u32::MAX));
            let Ok(ended) = timeout(delay, dials.next()).await else { continue };
            ended
        } else {
            dials.next().await
        };
        let (number, result) = ended?;
        let who = asked.get_mut(number).and_then(Option::take)?;
        match result {
            Ok(connection) => {
                asked.iter().take(number).flatten().for_each(|silent| lost(*silent, None));
                return Some((who, connection));
            }
            Err(error) => lost(who, Some(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Races servers that answer after so many milliseconds, well or not; who has won, who has lost and how, and when.
    async fn run(servers: &[(u64, bool)]) -> (Option<usize>, Vec<(usize, bool)>, u128) {
        let (mut begun, mut losers, start) = (0, Vec::new(), Instant::now());
        let next = || {
            let (after, well) = *servers.get(begun)?;
            begun += 1;
            let dial: Dial<'_, (), ()> = Box::pin(async move {
                sleep(Duration::from_millis(after)).await;
                if well { Ok(()) } else { Err(()) }
            });
            Some((begun - 1, dial))
        };
        let won = race(next, |who, error| losers.push((who, error.is_some()))).await;
        (won.map(|(who, ())| who), losers, start.elapsed().as_millis())
    }

    #[tokio::test]
    async fn who_refuses_makes_way_and_who_is_silent_gets_company() {
        let (won, losers, _) = run(&[(5, true), (0, true)]).await;
        assert_eq!((won, losers), (Some(0), vec![]));
        let (won, losers, _) = run(&[(0, false), (5, true)]).await;
        assert_eq!((won, losers), (Some(1), vec![(0, true)]));
        let (won, losers, after) = run(&[(30_000, true), (0, false), (5, true)]).await;
        assert_eq!((won, losers), (Some(2), vec![(1, true), (0, false)]));
        assert!(after >= 250, "{after}");
        let (won, losers, _) = run(&[(300, true), (30_000, true)]).await;
        assert_eq!((won, losers), (Some(0), vec![]), "being slow is no fault");
        assert_eq!(run(&[(1, false), (2, false)]).await.0, None);
        assert_eq!(run(&[]).await.0, None);
    }
}
