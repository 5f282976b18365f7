//! Replaces the C library's clock and randomness, which the standard library, h2 and hyper use behind tokio's back.
//!
//! The replacements are per process, so each seed runs in a process of its own.
#![expect(unsafe_code, reason = "the linker prefers these symbols to the C library's")]

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use libc::{c_int, c_long, c_uint, c_void, clockid_t, size_t, ssize_t, timespec};

/// The true time at the start of a run, since 1970.
pub(crate) const EPOCH: Duration = Duration::from_hours(500_000);

/// The simulated time in milliseconds since 1970; 0 in a process that runs no seed.
static NOW_MS: AtomicU64 = AtomicU64::new(0);
static RANDOM: AtomicU64 = AtomicU64::new(0);

/// Sets all clocks of this process. From the first call on, its randomness repeats too.
pub(crate) fn set_elapsed(elapsed: Duration) {
    NOW_MS.store(crate::time::millis(EPOCH + elapsed), Ordering::Relaxed);
}

/// Has the kernel end this process after two minutes of CPU time: a busy loop never lets simulated time advance.
pub(crate) fn limit_cpu_time() -> io::Result<()> {
    let limit = libc::rlimit { rlim_cur: 120, rlim_max: 120 };
    // SAFETY: `limit` outlives the call.
    let result = unsafe { libc::setrlimit(libc::RLIMIT_CPU, &raw const limit) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let now = NOW_MS.load(Ordering::Relaxed).cast_signed();
    if now == 0 {
        // SAFETY: the caller passes what the system call takes.
        let result = unsafe { libc::syscall(libc::SYS_clock_gettime, c_long::from(clock), time) };
        return if result == 0 { 0 } else { -1 };
    }
    // SAFETY: the caller passes a pointer that is valid for a write.
    unsafe { time.write(timespec { tv_sec: now / 1000, tv_nsec: now % 1000 * 1_000_000 }) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
    if NOW_MS.load(Ordering::Relaxed) == 0 {
        // SAFETY: the caller passes what the system call takes.
        let result = unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) };
        return result.try_into().unwrap_or(-1);
    }
    for offset in 0..length {
        let count = RANDOM.fetch_add(1, Ordering::Relaxed) + 1;
        let [byte, ..] =
            count.wrapping_mul(count).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        // SAFETY: the caller passes a buffer of `length` bytes.
        unsafe { buffer.cast::<u8>().wrapping_add(offset).write(byte) };
    }
    length.cast_signed()
}
