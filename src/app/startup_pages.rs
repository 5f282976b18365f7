//! Releases the pages of the binary that only startup has needed: relocations, and the code that reads flags and builds components.
//!
//! They stay in the page cache, where the kernel reclaims them first. Any that is needed again costs one page fault.

#![expect(unsafe_code, reason = "madvise has no safe wrapper")]

use std::io;
use std::ops::Range;

use rustix::mm::{Advice, madvise};

pub(super) fn release() -> io::Result<()> {
    let (mappings, binary) =
        (std::fs::read_to_string("/proc/self/smaps")?, std::env::current_exe()?);
    for range in unmodified(&mappings, &binary.to_string_lossy()) {
        for advice in [Advice::LinuxCold, Advice::LinuxDontNeed] {
            // SAFETY: the range is read-only and has no private copy of a page, so the kernel maps the same bytes again.
            unsafe { madvise(std::ptr::without_provenance_mut(range.start), range.len(), advice) }?;
        }
    }
    Ok(())
}

/// The read-only mappings of `file` that neither the loader nor a debugger has changed.
fn unmodified(smaps: &str, file: &str) -> Vec<Range<usize>> {
    let range = |mapping: &str| {
        let header = mapping
            .lines()
            .find(|line| line.strip_suffix(file).is_some_and(|rest| rest.ends_with(' ')))?;
        let (start, end) = header.split_once(" r-")?.0.split_once('-')?;
        let is_zero =
            |field| mapping.lines().any(|line| line.split_whitespace().eq([field, "0", "kB"]));
        let address = |text| usize::from_str_radix(text, 16).ok();
        (is_zero("Anonymous:") && is_zero("Swap:")).then_some(address(start)?..address(end)?)
    };
    // The last field of each mapping.
    smaps.split("\nVmFlags:").filter_map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_that_the_file_can_restore_are_released() {
        let smaps = [
            ("10-20 r--p", "/bin/pontoon", 0, 0),
            ("20-30 r-xp", "/bin/pontoon", 0, 0),
            ("30-40 r--p", "/bin/pontoon", 8, 0),
            ("40-50 r--p", "/bin/pontoon", 0, 8),
            ("50-60 rw-p", "/bin/pontoon", 0, 0),
            ("60-70 r-xp", "/usr/bin/pontoon", 0, 0),
            ("70-80 r-xp", "", 0, 0),
        ]
        .map(|(head, file, copied, swapped)| {
            format!("{head} 0 fe:00 7  {file}\nAnonymous:  {copied} kB\nSwap:  {swapped} kB\nVmFlags: rd\n")
        });
        assert_eq!(unmodified(&smaps.concat(), "/bin/pontoon"), [0x10..0x20, 0x20..0x30]);
    }

    #[test]
    fn the_code_of_this_process_is_found_and_runs_again() {
        release().unwrap();
        let smaps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let ranges = unmodified(&smaps, std::env::current_exe().unwrap().to_str().unwrap());
        assert!(ranges.iter().any(|range| range.contains(&(release as *const ()).addr())));
    }
}
