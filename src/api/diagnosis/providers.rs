//! Providers whose sources, or parts of them, cannot be used.

use std::collections::BTreeMap;

use pontoon_provider::source_errors::Trouble;

use super::finding::{Finding, Severity, place_in};

pub(super) fn look(troubles: &BTreeMap<String, Trouble>) -> Vec<Finding> {
    let each = |(provider, trouble): (&String, &Trouble)| {
        let since = i64::try_from(trouble.since).ok();
        let new = |what| Finding::new(Severity::Warn, "providers", provider, what);
        if trouble.texts.is_empty() {
            let title = format!("The provider {provider} has said nothing yet");
            let detail =
                "There is nothing of it to serve, or what was there before stays.".to_owned();
            let hint =
                "If that lasts, look whether its source answers, and whether it holds anything."
                    .to_owned();
            return vec![Finding { since, ..new("silent").saying(title, detail, hint) }];
        }
        let each = trouble.texts.iter().map(|text| {
            let title = format!("The provider {provider} cannot use all of its source");
            let hint = "Mend it. Until then, what could be used last stays in force.".to_owned();
            let finding = new("source").saying(title, text.clone(), hint);
            Finding { since, source: place_in(text), ..finding }
        });
        each.collect()
    };
    troubles.iter().flat_map(each).collect()
}
