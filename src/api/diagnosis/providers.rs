//! Providers whose sources, or parts of them, cannot be used.

use std::collections::BTreeMap;

use pontoon_provider::source_errors::{Retained, Trouble};

use super::finding::{Finding, Severity, place_in};
use crate::certificates::instant;

pub(super) const SOURCE_ERROR: &str = "provider_error";

pub(super) fn inspect(troubles: &BTreeMap<String, Trouble>) -> Vec<Finding> {
    let each = |(provider, trouble): (&String, &Trouble)| {
        let since = i64::try_from(trouble.since).ok();
        let new = |what| Finding::new(Severity::Warn, "providers", provider, what);
        if trouble.texts.is_empty() && trouble.retained.is_none() {
            let title = format!("The provider {provider} has not published a configuration yet");
            let detail =
                "Nothing is served from it, or its previous configuration stays active.".to_owned();
            let hint =
                "If this persists, check that its source responds and is not empty.".to_owned();
            return vec![Finding {
                since,
                ..new("provider_silent").with_text(title, detail, hint)
            }];
        }
        let each = trouble.texts.iter().map(|text| {
            let title = format!("The provider {provider} cannot use all of its source");
            let hint = "Fix it. Until then, the last valid configuration stays active.".to_owned();
            let finding = new(SOURCE_ERROR).with_text(title, text.clone(), hint);
            Finding { since, source: place_in(text), ..finding }
        });
        each.chain(trouble.retained.map(|it| retention(provider, it))).collect()
    };
    troubles.iter().flat_map(each).collect()
}

fn retention(provider: &str, Retained { routers, objects, until }: Retained) -> Finding {
    let title = format!("The provider {provider} came back without most of its routes");
    let until = instant(i64::try_from(until).unwrap_or(i64::MAX));
    let detail = format!(
        "{objects} missing object(s), {routers} of them router(s), stay active until {until}."
    );
    let hint = "Restore them in the source before then. If they were deleted on purpose, wait for `providers.deletionGracePeriod` to end.";
    Finding::new(Severity::Warn, "providers", provider, "routes_retained").with_text(
        title,
        detail,
        hint.to_owned(),
    )
}
