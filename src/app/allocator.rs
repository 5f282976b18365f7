//! The allocator, and how the memory that it holds free goes back to the system.
//!
//! jemalloc by itself gives freed pages back either while somebody allocates, which stands in a request's way, or on a
//! thread that wakes up twenty times a second. Here it keeps them, and the control plane looks after them now and then.

#![expect(unsafe_code, reason = "jemalloc is told and asked through a C function")]

use std::cell::Cell;
use std::ffi::{CStr, CString, c_int, c_void};
use std::ptr;
use std::time::Duration;

use tikv_jemalloc_sys::mallctl;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

// A fuzz target's own allocator finds errors that this one does not.
#[cfg_attr(not(fuzzing), global_allocator)]
#[cfg_attr(fuzzing, allow(dead_code, reason = "see above"))]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options. By default a thread trims its cache after each 64 kB that it allocates, which is every few requests. It
/// also caches only 20 blocks of the sizes that requests use most, which is fewer than one turn of a busy core frees.
// SAFETY: jemalloc has a weak symbol of this name for this purpose, a pointer to text that ends with a zero byte.
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &[u8; 59] = b"tcache_gc_incr_bytes:1048576,tcache_ncached_max:1-4096:200\0";

/// Free memory up to this size stays for whoever allocates next: traffic by itself does not free more.
const KEPT_BYTES: usize = 1024 * 1024;
/// Time between two looks. What a change of configuration or a burst of clients leaves is gone after it.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// Milliseconds after which an arena gives pages back by itself: never.
const DECAY: isize = -1;
/// 4096 stands for all arenas.
const FREE_PAGES: &CStr = c"stats.arenas.4096.pdirty";
const GIVE_BACK: &CStr = c"arena.4096.purge";

/// Tells the allocator to keep what is freed until [`run`] gives it back.
pub(crate) fn keep() {
    if let Err(code) = set(c"arenas.dirty_decay_ms", DECAY) {
        warn!(code, "the allocator releases memory by itself");
    }
    for arena in 0..get::<u32>(c"arenas.narenas").unwrap_or(0) {
        let name = CString::new(format!("arena.{arena}.dirty_decay_ms"));
        if name.is_ok_and(|name| set(&name, DECAY).is_err()) {
            // There is no such arena yet: it will follow the option above.
        }
    }
}

/// Looks after free memory until told to end.
pub(crate) async fn run(stop: CancellationToken) {
    let mut looks = tokio::time::interval(LOOK_INTERVAL);
    looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while stop.run_until_cancelled(looks.tick()).await.is_some() {
        let free = free_bytes();
        if free > KEPT_BYTES {
            debug!(free, "releasing free memory");
            // Takes a tenth of a second a gigabyte.
            drop(tokio::task::spawn_blocking(give_back).await);
        }
    }
}

/// For a thread of the control plane that becomes idle. After heavy work its cache pins megabytes, and jemalloc only trims
/// the cache of a thread that allocates.
pub(crate) fn release_thread_cache() {
    thread_local! {
        static FREED_BEFORE: Cell<u64> = const { Cell::new(0) };
    }
    let freed = get::<u64>(c"thread.deallocated").unwrap_or(0);
    if freed.wrapping_sub(FREED_BEFORE.get()) > KEPT_BYTES as u64 {
        FREED_BEFORE.set(freed);
        release(c"thread.tcache.flush");
    }
}

/// Bytes that the allocator holds and nobody uses.
fn free_bytes() -> usize {
    // What is read is as of the last write to `epoch`.
    let pages = set(c"epoch", 1_u64).and_then(|()| get::<usize>(FREE_PAGES)).unwrap_or(0);
    pages * get::<usize>(c"arenas.page").unwrap_or(0)
}

fn give_back() {
    release(GIVE_BACK);
}

fn release(command: &CStr) {
    // SAFETY: the name ends with a zero byte; this call neither reads nor writes anything of ours.
    let code =
        unsafe { mallctl(command.as_ptr(), ptr::null_mut(), ptr::null_mut(), ptr::null_mut(), 0) };
    if code != 0 {
        warn!(code, "the allocator cannot release memory");
    }
}

/// `T` must be the type that jemalloc's manual names for `name`; another size is an error.
fn set<T: Copy>(name: &CStr, mut value: T) -> Result<(), c_int> {
    let (new, size) = ((&raw mut value).cast::<c_void>(), size_of::<T>());
    // SAFETY: `new` points to `size` bytes that live until the call ends, which only reads them.
    let code = unsafe { mallctl(name.as_ptr(), ptr::null_mut(), ptr::null_mut(), new, size) };
    if code == 0 { Ok(()) } else { Err(code) }
}

/// `T` must be the type that jemalloc's manual names for `name`; another size is an error.
fn get<T: Copy + Default>(name: &CStr) -> Result<T, c_int> {
    let (mut value, mut size) = (T::default(), size_of::<T>());
    let old = (&raw mut value).cast::<c_void>();
    // SAFETY: `old` points to `size` bytes, and both live until the call ends.
    let code = unsafe { mallctl(name.as_ptr(), old, &raw mut size, ptr::null_mut(), 0) };
    if code == 0 { Ok(value) } else { Err(code) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allocator_reads_our_options() {
        assert_eq!(get::<usize>(c"opt.tcache_gc_incr_bytes"), Ok(1024 * 1024));
        let name = c"thread.tcache.ncached_max.read_sizeclass".as_ptr();
        let (mut class, mut blocks, mut size) = (2560_usize, 0_usize, size_of::<usize>());
        let (old, new) = ((&raw mut blocks).cast(), (&raw mut class).cast());
        // SAFETY: both point to a `usize`, as jemalloc's manual requires for this name.
        let code = unsafe { mallctl(name, old, &raw mut size, new, size_of::<usize>()) };
        assert_eq!((code, blocks), (0, 200));
    }

    #[test]
    fn freed_memory_is_kept_until_it_is_given_back() {
        const BYTES: usize = 64 * 1024 * 1024;
        keep();
        // In pieces, since large ones never stay.
        let work = std::thread::spawn(|| {
            drop(vec![vec![1_u8; BYTES / 64]; 64]);
            let kept = free_bytes();
            give_back();
            (kept, free_bytes())
        });
        let (kept, left) = work.join().unwrap();
        assert!(kept > BYTES / 2 && left < BYTES / 2, "{kept} bytes free, then {left}");
    }

    #[test]
    fn the_allocator_counts_what_a_thread_frees() {
        let before = get::<u64>(c"thread.deallocated").unwrap();
        drop(std::hint::black_box(vec![1_u8; KEPT_BYTES]));
        assert!(get::<u64>(c"thread.deallocated").unwrap() - before >= KEPT_BYTES as u64);
    }
}
