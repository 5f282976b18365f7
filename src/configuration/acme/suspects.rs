//! Finds the suspects of a failed order: the names that may have caused the failure.
//!
//! The other names can then be ordered without them. If the CA does not identify a name, the order is split into ever
//! smaller parts until the bad name is alone.
//!
//! For example, if the CA rejects the order `[a, b, c, d]` without naming a cause, `[a, b]` and `[c, d]` are ordered.
//! If only `[a, b]` is issued, `[c, d]` is split next. A *job* is one attempt at an order, and an [`OrderRecord`] is
//! the order's stored state.

use super::order::{Failure, Job};
use super::state::{ANY_NAME, OrderRecord};

/// An internal error of the CA counts as an outage, but a particular name can also provoke one. Once an order has run
/// into this many outages, its names become suspects.
const INTERNAL_ERRORS_MAX: u32 = 3;
/// The most parts that are ordered after one failure. If all names fail, more would use up the CA's limit on new
/// orders.
const PARTS_MAX: usize = 8;

/// Returns the names that may have caused the failure, for [`OrderRecord::failed_names`]. The result is `[ANY_NAME]` if
/// it may be any of several names, and empty if the failure is not about a name.
pub(crate) fn suspected_names(job: &Job, failure: &Failure) -> Vec<String> {
    let names = &job.record.names;
    // The result if the failure may be due to any name. In an order with a single name, that name is the suspect.
    let any_name = || if names.len() > 1 { vec![ANY_NAME.to_owned()] } else { names.clone() };
    match failure {
        Failure::ValidationFailed { name, .. } | Failure::Wildcard(name) => {
            names.iter().filter(|ordered| ordered.eq_ignore_ascii_case(name)).cloned().collect()
        }
        Failure::Local(error) => {
            names.iter().filter(|ordered| error.is_about(ordered)).cloned().collect()
        }
        // These failures carry the name without `*.`, because a wildcard is validated at its parent domain.
        Failure::NoChallengeMethod { name, .. } | Failure::Solve { name, .. } => names
            .iter()
            .filter(|ordered| ordered.trim_start_matches("*.") == name)
            .cloned()
            .collect(),
        // No name is at fault if the job failed before it had an account, because the CA has not seen the names then.
        // Nor is a name at fault if only the issuance is late, because the CA has validated all names then.
        _ if job.account_url.is_empty() || failure.is_issuance_late() => Vec::new(),
        Failure::CaRequest(error) if error.is_rate_limit() => {
            error.problem().map_or_default(|problem| names_in_rate_limit(names, &problem.text))
        }
        Failure::CaRequest(error) if error.may_be_about_names() => any_name(),
        // Validation has timed out without the CA asking for more time, or the key or the signing request could not be
        // made.
        Failure::Timeout { retry_after: None, .. } | Failure::Key(_) => any_name(),
        Failure::CaRequest(_)
        | Failure::Timeout { .. }
        | Failure::Unusable(_)
        | Failure::NotAllowed
        | Failure::Ask(_)
        | Failure::NoAccount
        | Failure::AcmeStore(_) => Vec::new(),
    }
}

/// Whether the order has run into so many outages that one of its names may cause them. It is then split like an order
/// that has failed.
pub(crate) fn may_cause_outages(record: &OrderRecord) -> bool {
    record.ca_failures >= INTERNAL_ERRORS_MAX
}

/// Returns the names that the text of a rate limit mentions, or else those whose parent domain it mentions. The order
/// is not split to find them, because that would send more requests to a CA that is limiting them.
fn names_in_rate_limit(names: &[String], text: &str) -> Vec<String> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !"*.-_".contains(c));
    let words: Vec<String> = words.map(|word| word.trim_end_matches('.').to_lowercase()).collect();
    let mentioned: Vec<String> =
        names.iter().filter(|name| words.contains(name)).cloned().collect();
    if !mentioned.is_empty() {
        return mentioned;
    }

    let is_below = |name: &&String| {
        words.iter().any(|word| word.contains('.') && name.ends_with(&format!(".{word}")))
    };
    names.iter().filter(is_below).cloned().collect()
}

/// Returns the parts to try after `failures` failures of the whole order: halves, then quarters, and so on. If there
/// are more than `PARTS_MAX`, each failure selects the next ones in turn.
pub(crate) fn parts_to_try(names: &[String], failures: u32) -> impl Iterator<Item = &[String]> {
    // Halve the size for each failure, and at least once.
    let part_size = names.len().div_ceil(2_usize.saturating_pow(failures.max(1))).max(1);

    // The parts are tried in batches of `PARTS_MAX`. `part_size` and `batch_count` are at least 1, so that an empty
    // `names` causes no division by zero.
    let batch_count = names.len().div_ceil(part_size).div_ceil(PARTS_MAX).max(1);
    let batch = usize::try_from(failures).unwrap_or_default() % batch_count;
    names.chunks(part_size).skip(batch * PARTS_MAX).take(PARTS_MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::acme_store::AcmeStore;
    use crate::acme_store::testing::Memory;
    use crate::error::{Error, ProblemDetails};
    use crate::lanes::OrderCause;
    use crate::options::{Acme, TlsChallenge};
    use crate::resolver::Resolver;

    fn suspects(account: &str, kind: &str, text: &str) -> Vec<String> {
        let options = Acme { tls_challenge: Some(TlsChallenge::default()), ..Acme::default() };
        let acme_store: Arc<dyn AcmeStore> = Arc::new(Memory::new());
        let resolver = Arc::new(Resolver::new("le", &options, &acme_store).unwrap());
        let names = ["x.a.test", "y.a.test", "b.test"].map(str::to_owned).into();
        let record = OrderRecord { names, ..OrderRecord::default() };
        let mut job = Job::new(resolver, String::new(), record, OrderCause::Configured);
        job.account_url = account.to_owned();
        let problem = ProblemDetails { kind: kind.to_owned(), text: text.to_owned() };
        suspected_names(&job, &Error::Rejected { problem, retry_after: None }.into())
    }

    #[test]
    fn the_text_of_a_rejection_does_not_decide() {
        for text in ["no addresses in this profile", "the order for b.test is too large"] {
            assert_eq!(suspects("account", "rejectedIdentifier", text), [ANY_NAME]);
        }
        assert_eq!(suspects("", "invalidContact", "b.test has no mail server"), [""; 0]);
    }

    #[test]
    fn a_rate_limit_is_not_probed_with_parts() {
        let limited = |text| suspects("account", "rateLimited", text);
        assert_eq!(limited("too many failed authorizations for 'X.a.test'."), ["x.a.test"]);
        assert_eq!(limited("too many certificates for \"a.test\""), ["x.a.test", "y.a.test"]);
        assert_eq!(limited("too many certificates for this exact set of identifiers"), [""; 0]);
    }

    #[test]
    fn parts_are_few_and_each_name_is_tried_alone_in_the_end() {
        let names: Vec<String> = (0..100).map(|number| format!("{number}.test")).collect();
        let sizes =
            |failures| parts_to_try(&names, failures).map(<[String]>::len).collect::<Vec<_>>();
        assert_eq!(sizes(1), [50, 50]);
        assert_eq!(sizes(2), [25; 4]);
        assert!((0..99).all(|failures| (1..=PARTS_MAX).contains(&sizes(failures).len())));
        let tried = (7..20).flat_map(|failures| parts_to_try(&names, failures));
        let alone: BTreeSet<_> = tried.filter(|part| part.len() == 1).collect();
        assert_eq!(alone.len(), names.len());
    }
}
