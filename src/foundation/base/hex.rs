//! Bytes as text for people and for other programs.

/// Two lower-case digits for each byte.
pub fn lower(bytes: &[u8]) -> String {
    const DIGITS: [char; 16] =
        ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', 'a', 'b', 'c', 'd', 'e', 'f'];
    let digit = |half: u8| DIGITS.get(usize::from(half)).copied().unwrap_or_default();
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 0xf)]).collect()
}

/// Accepts digits in either case, and nothing else.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    pairs.iter().map(|&[high, low]| u8::try_from(digit(high)? * 16 + digit(low)?).ok()).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_byte_has_two_digits() {
        assert_eq!(super::lower(&[0, 9, 0x1f, 0xab, 255]), "00091fabff");
        assert_eq!(super::lower(&[]), "");
    }

    #[test]
    fn only_pairs_of_digits_are_decoded() {
        assert_eq!(super::decode("00091fAbFF"), Some(vec![0, 9, 0x1f, 0xab, 255]));
        for text in ["0", "+1", "0x", " 1", "é"] {
            assert_eq!(super::decode(text), None, "{text}");
        }
    }
}
