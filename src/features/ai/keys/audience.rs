//! The groups and teams that `api-key` middlewares know, so that a misspelled name gets a warning.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use pontoon_base::cores::is_sweep_due;
use pontoon_config::decode::nearest_of;

use super::Key;

/// Whose keys one middleware accepts.
pub struct Audience {
    /// Of the cluster's keys; empty for none.
    pub group: String,
    pub teams: Vec<String>,
}

/// Those of the middlewares that plans hold.
#[derive(Default)]
pub struct Audiences(Mutex<Vec<Weak<Audience>>>);

impl Audiences {
    pub fn add(&self, audience: Audience) -> Arc<Audience> {
        let (mut all, audience) = (self.0.lock(), Arc::new(audience));
        if is_sweep_due(all.len()) {
            all.retain(|known| known.strong_count() > 0);
        }
        all.push(Arc::downgrade(&audience));
        audience
    }

    pub(crate) fn warnings(&self, key: &Key) -> Vec<String> {
        let mut accepting: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        accepting.retain(|audience| audience.group == key.group);
        let teams: Vec<_> = accepting.iter().flat_map(|it| it.teams.iter().cloned()).collect();
        let unused = accepting
            .is_empty()
            .then(|| format!("no `api-key` middleware accepts the group `{}` yet", key.group));
        unused.into_iter().chain(unknown_team(key, &teams)).collect()
    }
}

/// A warning if `key` has a team that is not among `teams`.
pub fn unknown_team(key: &Key, teams: &[String]) -> Option<String> {
    let team = key.team.as_deref().filter(|team| !teams.iter().any(|known| known == team))?;
    let remedy = nearest_of(team, teams.iter().map(String::as_str))
        .map_or_else(|| "add it there".to_owned(), |near| format!("did you mean `{near}`?"));
    Some(format!(
        "no team's limits apply to the key `{}`, because `{team}` is not among the `teams` of its \
         `api-key` middleware; {remedy}",
        key.name
    ))
}
