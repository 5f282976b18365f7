//! Header values, validated eight bytes at a time. `HeaderValue` takes six instructions for each byte.

#![expect(unsafe_code, reason = "skips a validation that was made here")]

use bytes::Bytes;
use http::HeaderValue;
use pontoon_base::words;

/// As [`HeaderValue::from_maybe_shared`].
#[inline]
pub(super) fn parse(bytes: Bytes) -> Option<HeaderValue> {
    if words::any(&bytes, |word| words::below_space(word) | words::equal(word, 0x7f)) {
        return HeaderValue::from_maybe_shared(bytes).ok();
    }
    // SAFETY: only control characters are invalid in a value, and there is none.
    Some(unsafe { HeaderValue::from_maybe_shared_unchecked(bytes) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_at_every_position_is_judged_as_by_the_library() {
        for (length, filler) in
            (1..=25).flat_map(|length| [b' ', b'a', 0xff].map(|it| (length, it)))
        {
            for (place, byte) in
                (0..length).flat_map(|place| (0..=u8::MAX).map(move |it| (place, it)))
            {
                let mut text = vec![filler; length];
                text[place] = byte;
                assert_eq!(HeaderValue::from_bytes(&text).ok(), parse(text.into()));
            }
        }
    }
}
