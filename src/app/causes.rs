//! Errors as one line of text.

/// An error and its causes, without those that it tells itself.
pub(crate) fn with_causes(error: &anyhow::Error) -> String {
    let mut told = error.to_string();
    for cause in error.chain().skip(1) {
        let cause = cause.to_string();
        if !told.contains(&cause) {
            told = format!("{told}: {cause}");
        }
    }
    told
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cause_is_told_twice() {
        let error = |context: &'static str| anyhow::anyhow!("in use").context(context);
        assert_eq!(with_causes(&error("cannot listen: in use")), "cannot listen: in use");
        assert_eq!(with_causes(&error("cannot listen")), "cannot listen: in use");
    }
}
