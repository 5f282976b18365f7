//! Lists of statuses and ranges of them, as `retry` and `errors` have them.

use std::ops::RangeInclusive;

use ::http::StatusCode;

use super::BuildError;

/// Among the extensions of a 401 that only means that the client has no session. Bans do not count it: idle tabs keep polling.
#[derive(Clone, Copy)]
pub struct LoginRequired;

/// Statuses, such as `500` and `502-504`.
pub struct Statuses(Vec<RangeInclusive<u16>>);

impl Statuses {
    pub fn new(option: &'static str, texts: &[String]) -> Result<Self, BuildError> {
        let ranges: Result<Vec<_>, _> = texts.iter().map(|text| range(option, text)).collect();
        ranges.map(Self)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, status: StatusCode) -> bool {
        self.0.iter().any(|range| range.contains(&status.as_u16()))
    }
}

fn range(option: &'static str, text: &str) -> Result<RangeInclusive<u16>, BuildError> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        // A reversed range is empty.
        (Ok(first), Ok(last)) => Ok(first..=last),
        _ => Err(BuildError::option(
            option,
            format!("`{text}` is neither a status code nor a range"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_and_ranges_are_read() {
        let listed = |texts: &[&str]| {
            Statuses::new("status", &texts.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        let statuses = listed(&["500", "502-504"]).unwrap();
        for (status, wanted) in [(500, true), (501, false), (502, true), (504, true), (505, false)]
        {
            assert_eq!(statuses.contains(StatusCode::from_u16(status).unwrap()), wanted);
        }
        assert!(!listed(&["504-502"]).unwrap().contains(StatusCode::BAD_GATEWAY));
        for text in ["", "x", "5-", "-5", "1-2-3"] {
            assert!(listed(&[text]).is_err(), "{text}");
        }
    }
}
