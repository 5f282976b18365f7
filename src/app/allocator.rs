//! Configures jemalloc, and returns its unused memory to the system.
//!
//! jemalloc would purge freed pages either during an allocation, which delays a request, or on a thread that wakes up twenty times
//! a second. So its decay is disabled, and the control plane purges periodically.

#![expect(unsafe_code, reason = "jemalloc is controlled through a C function")]

use std::borrow::Cow;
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
/// Memory that a configuration change or a burst of clients has freed is returned within this time.
const PURGE_INTERVAL: Duration = Duration::from_secs(5);

/// Milliseconds after which an arena gives pages back by itself: never.
const DECAY: isize = -1;

/// The `mallctl` names in use. Each is an integer or a command that leaves live allocations alone. The set is closed, because
/// other names take pointers or destroy arenas.
#[derive(Clone, Copy)]
enum Control {
    ArenaCount,
    ArenaDecay(u32),
    DefaultDecay,
    DirtyPages,
    Epoch,
    FlushThreadCache,
    PageBytes,
    Purge,
    ThreadFreedBytes,
    #[cfg(test)]
    ThreadCacheGcBytes,
}

impl Control {
    fn name(self) -> Cow<'static, CStr> {
        // Arena 4096 stands for all arenas.
        Cow::Borrowed(match self {
            Self::ArenaCount => c"arenas.narenas",
            Self::ArenaDecay(arena) => {
                let name = CString::new(format!("arena.{arena}.dirty_decay_ms"));
                return Cow::Owned(name.expect("digits are not zero bytes"));
            }
            Self::DefaultDecay => c"arenas.dirty_decay_ms",
            Self::DirtyPages => c"stats.arenas.4096.pdirty",
            Self::Epoch => c"epoch",
            Self::FlushThreadCache => c"thread.tcache.flush",
            Self::PageBytes => c"arenas.page",
            Self::Purge => c"arena.4096.purge",
            Self::ThreadFreedBytes => c"thread.deallocated",
            #[cfg(test)]
            Self::ThreadCacheGcBytes => c"opt.tcache_gc_incr_bytes",
        })
    }
}

/// Tells the allocator to keep what is freed until [`run`] gives it back.
pub(crate) fn keep() {
    if let Err(code) = set(Control::DefaultDecay, DECAY.to_ne_bytes()) {
        warn!(code, "the allocator releases memory by itself");
    }
    for arena in 0..get(Control::ArenaCount).map_or(0, u32::from_ne_bytes) {
        if set(Control::ArenaDecay(arena), DECAY.to_ne_bytes()).is_err() {
            // There is no such arena yet: it will follow the option above.
        }
    }
}

/// Purges unused memory periodically until `stop`.
pub(crate) async fn run(stop: CancellationToken) {
    let mut ticks = tokio::time::interval(PURGE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let free = free_bytes();
        if free > KEPT_BYTES {
            debug!(free, "releasing free memory");
            // Takes a tenth of a second a gigabyte.
            drop(tokio::task::spawn_blocking(purge).await);
        }
    }
}

/// For a thread of the control plane that becomes idle. After heavy work its cache pins megabytes, and jemalloc only trims
/// the cache of a thread that allocates.
pub(crate) fn release_thread_cache() {
    thread_local! {
        static FREED_BEFORE: Cell<u64> = const { Cell::new(0) };
    }
    let freed = thread_freed_bytes();
    if freed.wrapping_sub(FREED_BEFORE.get()) > KEPT_BYTES as u64 {
        FREED_BEFORE.set(freed);
        release(Control::FlushThreadCache);
    }
}

fn thread_freed_bytes() -> u64 {
    get(Control::ThreadFreedBytes).map_or(0, u64::from_ne_bytes)
}

/// Bytes that the allocator holds and nobody uses.
fn free_bytes() -> usize {
    // What is read is as of the last write to `epoch`.
    let pages = set(Control::Epoch, 1_u64.to_ne_bytes()).and_then(|()| get(Control::DirtyPages));
    pages.map_or(0, usize::from_ne_bytes) * get(Control::PageBytes).map_or(0, usize::from_ne_bytes)
}

fn purge() {
    release(Control::Purge);
}

fn release(command: Control) {
    let name = command.name();
    // SAFETY: the name ends with a zero byte; this call neither reads nor writes anything of ours.
    let code =
        unsafe { mallctl(name.as_ptr(), ptr::null_mut(), ptr::null_mut(), ptr::null_mut(), 0) };
    if code != 0 {
        warn!(code, "the allocator cannot release memory");
    }
}

/// The bytes of an integer, aligned for C. Unlike an arbitrary `T`, they are valid whatever jemalloc writes.
#[repr(C, align(8))]
struct Integer<const N: usize>([u8; N]);

/// Writes an integer in native byte order. A wrong size is an error.
fn set<const N: usize>(control: Control, bytes: [u8; N]) -> Result<(), c_int> {
    let (name, mut value) = (control.name(), Integer(bytes));
    let new = (&raw mut value).cast::<c_void>();
    // SAFETY: `new` points to `N` aligned bytes that outlive the call, and no `Control` takes them for a pointer.
    let code = unsafe { mallctl(name.as_ptr(), ptr::null_mut(), ptr::null_mut(), new, N) };
    if code == 0 { Ok(()) } else { Err(code) }
}

/// Reads an integer in native byte order. A wrong size is an error.
fn get<const N: usize>(control: Control) -> Result<[u8; N], c_int> {
    let (name, mut value, mut size) = (control.name(), Integer([0; N]), N);
    let old = (&raw mut value).cast::<c_void>();
    // SAFETY: `old` points to `size` aligned bytes, and both outlive the call.
    let code = unsafe { mallctl(name.as_ptr(), old, &raw mut size, ptr::null_mut(), 0) };
    if code == 0 { Ok(value.0) } else { Err(code) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allocator_reads_our_options() {
        assert_eq!(get(Control::ThreadCacheGcBytes).map(usize::from_ne_bytes), Ok(1024 * 1024));
        let name = c"thread.tcache.ncached_max.read_sizeclass".as_ptr();
        let (mut class, mut blocks, mut size) = (2560_usize, 0_usize, size_of::<usize>());
        let (old, new) = ((&raw mut blocks).cast(), (&raw mut class).cast());
        // SAFETY: both point to a `usize`, as jemalloc's manual requires for this name.
        let code = unsafe { mallctl(name, old, &raw mut size, new, size_of::<usize>()) };
        assert_eq!((code, blocks), (0, 200));
    }

    #[test]
    fn an_integer_of_the_wrong_size_is_rejected() {
        assert!(get::<4>(Control::ArenaCount).is_ok());
        assert!(get::<1>(Control::ArenaCount).is_err());
        assert!(set(Control::Epoch, [1]).is_err());
    }

    #[test]
    fn freed_memory_is_kept_until_it_is_given_back() {
        const BYTES: usize = 64 * 1024 * 1024;
        keep();
        // In pieces, since large ones never stay.
        let work = std::thread::spawn(|| {
            drop(vec![vec![1_u8; BYTES / 64]; 64]);
            let kept = free_bytes();
            purge();
            (kept, free_bytes())
        });
        let (kept, left) = work.join().unwrap();
        assert!(kept > BYTES / 2 && left < BYTES / 2, "{kept} bytes free, then {left}");
    }

    #[test]
    fn the_allocator_counts_what_a_thread_frees() {
        let before = thread_freed_bytes();
        drop(std::hint::black_box(vec![1_u8; KEPT_BYTES]));
        assert!(thread_freed_bytes() - before >= KEPT_BYTES as u64);
    }
}
