//! Searches short texts eight bytes at a time.

const LOW: u64 = u64::from_ne_bytes([0x01; 8]);
/// The bits that are set in bytes beyond ASCII.
pub const HIGH: u64 = u64::from_ne_bytes([0x80; 8]);

/// Whether `find` finds something (is not 0) in one of the text's words of eight bytes. Values are short: a loop over
/// their bytes, or one that is made for long texts, takes several times as long.
#[inline]
pub fn any(bytes: &[u8], find: impl Fn(u64) -> u64) -> bool {
    let (words, rest) = bytes.as_chunks::<8>();
    let found = words.iter().fold(0, |found, word| found | find(u64::from_ne_bytes(*word)));
    let last = match bytes.last_chunk::<8>() {
        _ if rest.is_empty() => return found != 0,
        // Looks at some bytes again.
        Some(last) => u64::from_ne_bytes(*last),
        None => rest.iter().fold(LOW * u64::from(b' '), |word, byte| word << 8 | u64::from(*byte)),
    };
    found | find(last) != 0
}

/// Not 0 if a byte of `word` is a control character below the space.
#[inline]
pub fn below_space(word: u64) -> u64 {
    word.wrapping_sub(LOW * 0x20) & !word & HIGH
}

/// Not 0 if a byte of `word` is `byte`.
#[inline]
pub fn equal(word: u64, byte: u8) -> u64 {
    let zero_where_equal = word ^ (LOW * u64::from(byte));
    zero_where_equal.wrapping_sub(LOW) & !zero_where_equal & HIGH
}
