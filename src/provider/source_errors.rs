//! What keeps providers from saying what their sources hold. The log tells it once; who looks later finds it here.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pontoon_base::clock;
use serde::{Deserialize, Serialize};

/// Most texts that are kept of a provider.
const TEXTS_MAX: usize = 20;
/// For so long nobody wonders that a provider has said nothing yet.
const PATIENCE: Duration = Duration::from_secs(1);

static ALL: Mutex<BTreeMap<String, Trouble>> = Mutex::new(BTreeMap::new());

/// What is wrong with one provider.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// Why its source, or a part of that, cannot be used. None: it has said nothing since it started.
    pub texts: Vec<String>,
    /// In seconds since 1970.
    pub since: u64,
    /// From when on it is told of, since 1970.
    #[serde(skip)]
    due: Duration,
}

fn all() -> MutexGuard<'static, BTreeMap<String, Trouble>> {
    ALL.lock()
}

/// Notes that a provider starts.
pub fn start(provider: &str) {
    let now = clock::now();
    let trouble = Trouble { texts: Vec::new(), since: now.as_secs(), due: now + PATIENCE };
    all().insert(provider.to_owned(), trouble);
}

/// Notes that a provider has said what its source holds.
pub fn spoke(provider: &str) {
    let mut all = all();
    if all.get(provider).is_some_and(|trouble| trouble.texts.is_empty()) {
        all.remove(provider);
    }
}

/// Notes all that is wrong now.
pub fn note(provider: &str, texts: &[String]) {
    let mut all = all();
    let known = all.get(provider);
    if known.is_some_and(|known| known.texts.is_empty()) && texts.is_empty() {
        return;
    }
    let same = known.filter(|known| !known.texts.is_empty()).map(|known| known.since);
    let since = same.unwrap_or_else(|| clock::now().as_secs());
    if texts.is_empty() {
        all.remove(provider);
    } else {
        let texts = texts.iter().take(TEXTS_MAX).cloned().collect();
        all.insert(provider.to_owned(), Trouble { texts, since, due: Duration::ZERO });
    }
}

/// Forgets a provider that has ended.
pub fn end(provider: &str) {
    all().remove(provider);
}

/// By provider.
pub fn now() -> BTreeMap<String, Trouble> {
    let now = clock::now();
    let all = all().clone().into_iter();
    all.filter(|(_, one)| one.due <= now).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_is_in_trouble_until_its_source_answers() {
        let texts = || now().remove("testing").map(|trouble| trouble.texts);
        start("testing");
        assert_eq!(texts(), None, "it has just started");
        note("testing", &["refused".to_owned()]);
        spoke("testing");
        assert_eq!(texts(), Some(vec!["refused".to_owned()]));
        note("testing", &[]);
        assert_eq!(texts(), None);
        note("testing", &["gone".to_owned()]);
        end("testing");
        assert_eq!(texts(), None);
    }
}
