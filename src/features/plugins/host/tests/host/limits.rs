//! Time, memory, instances and the queue.

use std::sync::Arc;
use std::time::Duration;

use pontoon_wasm::{Failure, Limits, Module, Pool};
use tokio::net::UnixDatagram;
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;

use crate::support::*;

const SPIN: &str = "(loop (br 0))";
const SHORT: Duration = Duration::from_millis(20);

fn limited(module: &Module, change: impl FnOnce(&mut Limits)) -> Pool {
    let mut settings = settings();
    change(&mut settings.limits);
    Pool::new(module, settings)
}

#[tokio::test]
async fn a_call_ends_at_its_time_and_its_instance_is_thrown_away() {
    let sleep = "(i64.store #24 (i64.const -1)) (drop (call $poll_oneoff #0 #64 #1 #128))";
    for (before, after) in [(SPIN, ""), ("", SPIN), (sleep, "")] {
        let pool = limited(&module(before, after, ""), |limits| limits.call_time = SHORT);
        assert_traps(&pool, "the timeout of 20ms is exceeded").await;
        let stats = pool.stats();
        assert_eq!((stats.calls, stats.traps, stats.instances, stats.memory_bytes), (1, 1, 0, 0));
        assert!(stats.time >= SHORT);
    }
}

#[tokio::test]
async fn waiting_for_a_body_does_not_count() {
    let module = module("(call $are #1 #1 (call $read_body #0 #0 #9))", "", "");
    let pool = limited(&module, |limits| limits.call_time = SHORT);
    let (sender, body) = open_stream(&["a"]);
    let mut call = Box::pin(exchange(&pool, request().map(|_| body), response()));
    timeout(SHORT * 5, &mut call).await.unwrap_err();
    drop(sender);
    call.await.unwrap();
    assert!(pool.stats().time < SHORT);
}

#[tokio::test]
async fn io_goes_on_between_any_two_slices_of_busy_guests() {
    const GUESTS: usize = 16;
    // The guests grow by a page when they have been interrupted, so their memory counts their slices.
    let code = "(loop (i64.store #8 (i64.load #0)) (drop (call $clock_time_get #1 (i64.const 0) #0))
        (if (i64.gt_u (i64.sub (i64.load #0) (i64.load #8)) (i64.const 8000000)) (then (drop (memory.grow #1))))
        (br 0))";
    let pool = Arc::new(limited(&module(code, "", ""), |limits| {
        limits.instances = GUESTS;
        limits.memory_bytes = 1 << 30;
    }));
    let mut busy = JoinSet::new();
    for pool in std::iter::repeat_n(Arc::clone(&pool), GUESTS) {
        busy.spawn(async move { run(&pool).await });
    }
    while pool.stats().instances < GUESTS {
        yield_now().await;
    }
    let before = pool.stats().memory_bytes;
    let (near, far) = UnixDatagram::pair().unwrap();
    for _ in 0..50 {
        let mut byte = [0];
        tokio::try_join!(biased; far.recv(&mut byte), near.send(b"a")).unwrap();
    }
    let slices = (pool.stats().memory_bytes - before) >> 16;
    assert!((1..50 * GUESTS / 4).contains(&slices), "{slices}");
}

#[tokio::test]
async fn nothing_grows_without_end() {
    let more = "(table 1 funcref) (func $deeper (call $deeper))";
    for (code, wanted) in [
        ("(drop (memory.grow #1))", "the memory limit of 1048576 bytes"),
        ("(drop (table.grow (ref.null func) #100000))", "table elements"),
        ("(call $deeper)", "call stack exhausted, in deeper"),
        ("(call $add_header_value #1 'a' 'b')", "1000 headers"),
        (
            "(memory.fill #0 #97 #40000) (call $add_header_value #0 'a' #0 #40000) (call $is #0 (i32.gt_u (call $count) #7))",
            "bytes of headers",
        ),
        ("(call $write_body #1 'abc')", "the body limit of 1000 bytes"),
    ] {
        let module = module(&format!("(loop {code} (br 0))"), "", more);
        assert_traps(&Pool::new(&module, settings()), wanted).await;
    }
    let small = limited(&module("", "", ""), |limits| limits.memory_bytes = 100);
    assert_traps(&small, "does not start: the memory limit of 100 bytes").await;
}

#[tokio::test]
async fn requests_queue_for_an_instance_and_more_are_refused() {
    let pool = limited(&module("", "", ""), |limits| (limits.instances, limits.queue) = (1, 1));
    let first = session(&pool, &mut request()).await;
    let mut queued = Box::pin(run(&pool));
    timeout(Duration::ZERO, &mut queued).await.unwrap_err();
    let mut third = request();
    assert!(matches!(offer(&pool, &mut third).await, Err(Failure::Busy)));
    assert_eq!(text(third.body_mut()).await, "hello");
    first.handle_response(&mut response()).await.unwrap();
    queued.await;
    let stats = pool.stats();
    assert_eq!((stats.calls, stats.refused, stats.instances, stats.memory_bytes), (2, 1, 1, 65536));
}

#[tokio::test]
async fn the_queue_has_a_time_and_a_dropped_session_leaves_only_its_place() {
    let pool = limited(&module("(call $is #1 (call $count))", "", ""), |limits| {
        (limits.instances, limits.queue, limits.queue_time) = (1, 1, SHORT);
    });
    let unfinished = session(&pool, &mut request()).await;
    assert!(matches!(offer(&pool, &mut request()).await, Err(Failure::Busy)));
    drop(unfinished);
    run(&pool).await;
}

#[tokio::test]
async fn trimming_drops_what_was_unused_but_one() {
    let pool = pool("", "");
    for (in_flight, left) in [(4, 4), (2, 2), (0, 1), (0, 1)] {
        let mut sessions = Vec::new();
        for _ in 0..in_flight {
            sessions.push(session(&pool, &mut request()).await);
        }
        for session in sessions {
            session.handle_response(&mut response()).await.unwrap();
        }
        pool.trim();
        assert_eq!(pool.stats().instances, left);
    }
}

#[tokio::test]
async fn a_start_has_more_time_but_not_all() {
    let module = module("", "", &format!(r#"(func (export "_start") {SPIN})"#));
    let pool = limited(&module, |limits| limits.call_time = Duration::from_micros(100));
    assert_traps(&pool, "does not start: the timeout of 30ms").await;
}

#[tokio::test]
async fn a_failed_start_is_not_repeated_for_each_request() {
    let start = r#"(func (export "_start") (drop (call $random_get #0 #4)) (call $proc_exit (i32.load #0)))"#;
    let pool = Pool::new(&module("", "", start), settings());
    let fail = async || exchange(&pool, request(), response()).await.unwrap_err().to_string();
    let (first, second) = tokio::join!(fail(), fail());
    assert!(first.contains("exited with code"), "{first}");
    assert_eq!(first, second);
    let mut tick = tokio::time::interval(SHORT);
    let tried_again = async {
        while fail().await == first {
            tick.tick().await;
        }
    };
    timeout(Duration::from_secs(20), tried_again).await.unwrap();
}

#[tokio::test]
async fn a_start_outlives_a_request_that_gives_up() {
    let start = r#"(func (export "_start")
        (i64.store #24 (i64.const 50000000)) (drop (call $poll_oneoff #0 #64 #1 #128)))"#;
    let pool = Pool::new(&module("", "", start), settings());
    let impatient = async {
        while !matches!(timeout(SHORT, offer(&pool, &mut request())).await, Ok(Ok(_))) {
            yield_now().await;
        }
    };
    timeout(Duration::from_secs(20), impatient).await.unwrap();
}
