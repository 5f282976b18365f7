//! Providers whose sources, or parts of them, cannot be used.

use std::collections::BTreeMap;

use pontoon_provider::source_errors::Trouble;

use super::finding::{Finding, Severity, place_in};

pub(super) fn look(troubles: &BTreeMap<String, Trouble>) -> Vec<Finding> {
    let each = |(provider, trouble): (&String, &Trouble)| {
        let since = i64::try_from(trouble.since).ok();
        let new = |what| Finding::new(Severity::Warn, "providers", provider, what);
        if trouble.texts.is_empty() {
            let title = format!("The provider {provider} has not published a configuration yet");
            let detail =
                "Nothing is served from it, or its previous configuration stays active.".to_owned();
            let hint =
                "If this persists, check that its source responds and is not empty.".to_owned();
            return vec![Finding { since, ..new("silent").saying(title, detail, hint) }];
        }
        let each = trouble.texts.iter().map(|text| {
            let title = format!("The provider {provider} cannot use all of its source");
            let hint = "Fix it. Until then, the last valid configuration stays active.".to_owned();
            let finding = new("source").saying(title, text.clone(), hint);
            Finding { since, source: place_in(text), ..finding }
        });
        each.collect()
    };
    troubles.iter().flat_map(each).collect()
}
