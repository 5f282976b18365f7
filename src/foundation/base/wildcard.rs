//! Patterns in which `*` stands for any text.

/// True if `text` is `pattern`, in which `*` stands for any text.
pub fn matches(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inside = text.strip_prefix(first).and_then(|text| text.strip_suffix(last));
    inside
        .and_then(|inside| {
            middle.split('*').try_fold(inside, |left, part| Some(left.split_once(part)?.1))
        })
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_in_a_model_stands_for_any_text() {
        for (pattern, expected) in [
            ("*", true),
            ("gpt-*", true),
            ("g*4*mini", true),
            ("gpt-4o", false),
            ("gpt-4o-mini*i", false),
            ("*5*", false),
        ] {
            assert_eq!(matches(pattern, "gpt-4o-mini"), expected, "{pattern}");
        }
    }
}
