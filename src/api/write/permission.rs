//! Whether a caller may make a change. Every write of the document passes here before it is compiled, dry runs included.

use std::collections::BTreeMap;

use http::StatusCode;
use pontoon_cluster::{PEOPLE, is_internal};
use pontoon_config::entry_key::entry_key;
use pontoon_dynamic::references::Reference;
use pontoon_feature::api::problem::{FieldError, Problem};
use serde_json::json;

use crate::document::{Difference, Stored, path_of};
use crate::parts::{ApiState, RequestHead};
use crate::tokens::confinement::Confinement;
use crate::tokens::{Requirement, TokenLimits};

const ERRORS_MAX: usize = 100;

/// A write of the document, with its placeholders resolved.
pub(crate) struct ProposedChange<'a> {
    pub head: &'a RequestHead,
    /// The set that is applied, deleted or rolled back.
    pub set: Option<&'a str>,
    /// The document before the write, with the owners of its objects.
    pub stored: &'a Stored,
    /// The objects that change.
    pub difference: &'a Difference,
    /// The keys of existing objects that get another owner, even if their content stays.
    pub transferred: &'a [String],
    /// The URLs that a watch will request.
    pub probes: &'a [String],
}

impl ApiState {
    pub(super) fn permit(&self, change: &ProposedChange<'_>) -> Result<(), Problem> {
        let (Some(limits), token) = (&change.head.limits, &change.head.author) else {
            return Ok(());
        };
        let set = change.set.map(|name| Requirement::Set(name.to_owned()));
        limits.require(&set.unwrap_or(Requirement::Unlimited), token)?;
        // This parses rules and all other objects, which must not delay the tasks of this thread.
        let mut errors = tokio::task::block_in_place(|| self.violations(limits, change))?;
        if errors.is_empty() {
            return Ok(());
        }
        errors.truncate(ERRORS_MAX);
        let detail = format!("token `{token}` is limited to `{limits}`; nothing was stored");
        Err(Problem::new(StatusCode::FORBIDDEN, detail).with("errors", json!(errors)))
    }

    fn violations(
        &self,
        limits: &TokenLimits,
        change: &ProposedChange<'_>,
    ) -> Result<Vec<FieldError>, Problem> {
        let ProposedChange { stored, difference, .. } = *change;
        let objects = stored.iter().map(|(key, entry)| (&**key, &*entry.bytes));
        let (before, foreign): (BTreeMap<_, _>, BTreeMap<_, _>) = objects
            .filter(|(key, _)| !is_internal(key))
            .partition(|(key, _)| pontoon_sets::owner(stored, key) == change.set);
        let mut touched =
            difference.set.keys().chain(&difference.deleted).chain(change.transferred);
        if let Some(key) = touched.find(|key| foreign.contains_key(key.as_str())) {
            let message = "this object belongs to somebody else: choose another name";
            return Ok(vec![FieldError::new(path_of(key), message)]);
        }
        let mut after = before.clone();
        after.extend(difference.set.iter().map(|(key, bytes)| (key.as_str(), &**bytes)));
        // Nobody else may depend on an object that is deleted either.
        let all = Confinement::new(limits, after.clone());
        for key in &difference.deleted {
            after.remove(key.as_str());
        }
        let mut errors = Confinement::new(limits, before).inside();
        for error in &mut errors {
            error.message.insert_str(0, "the stored set already exceeds the limits: ");
        }
        if errors.is_empty() {
            errors = Confinement::new(limits, after).inside();
        }
        errors.extend(change.probes.iter().filter_map(|url| all.probe(url)));
        errors.extend(self.outside_uses(&all, &foreign)?);
        Ok(errors)
    }

    /// Where the startup configuration, providers and the `foreign` objects of the API depend on names of a set.
    fn outside_uses(
        &self,
        set: &Confinement<'_>,
        foreign: &BTreeMap<&str, &[u8]>,
    ) -> Result<Vec<FieldError>, Problem> {
        let (settings, documents) = (self.parts.settings()?, self.replica().documents());
        let entry_points: Vec<_> = settings.entry_points.keys().map(String::as_str).collect();
        let is_foreign = |name: &str| foreign.contains_key(&*entry_key("http/routers", name));
        let mut errors = set.collisions(&entry_points, is_foreign);
        errors.extend(foreign.iter().filter_map(|(key, bytes)| set.outside(PEOPLE, key, bytes)));
        let providers = documents.documents.iter();
        for (name, document) in providers.filter(|(name, _)| *name != PEOPLE && !is_internal(name))
        {
            let objects = document.entries.iter();
            errors.extend(objects.filter_map(|(key, entry)| set.outside(name, key, &entry.bytes)));
        }
        for (name, model) in &settings.entry_points {
            let user = format!("the entry point `{name}`");
            let middlewares = model.middlewares.iter().map(|name| ("http/middlewares", name));
            let options = model.tls.iter().map(|tls| ("tls/options", &tls.options));
            let references =
                middlewares.chain(options).map(|(kind, name)| Reference { kind, name });
            errors.extend(references.filter_map(|it| set.referenced(&it, PEOPLE, &user)));
        }
        Ok(errors)
    }
}
