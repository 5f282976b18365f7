//! Providers that replace all TXT values of a name in one call.

use pontoon_async_methods::async_methods;

use super::{Publication, Records, Txt};

/// Maps the current values to the new ones.
pub(super) type Change<'a> = &'a (dyn Fn(Vec<String>) -> Vec<String> + Send + Sync);

#[async_methods]
pub(super) trait Sets: Send + Sync {
    /// Applies `change` to the quoted TXT values of a name.
    async fn change(&self, txt: &Txt<'_>, change: Change<'_>) -> Result<(), String>;

    /// See [`Records::needs_zone`].
    fn needs_zone(&self) -> bool;

    /// See [`Records::publication`].
    async fn publication(&self, _txt: &Txt<'_>) -> Result<Publication, String> {
        Ok(Publication::Unknown)
    }
}

#[async_methods]
impl<T: Sets> Records for T {
    fn needs_zone(&self) -> bool {
        Sets::needs_zone(self)
    }

    async fn publication(&self, txt: &Txt<'_>) -> Result<Publication, String> {
        Sets::publication(self, txt).await
    }

    async fn add(&self, txt: &Txt<'_>) -> Result<(), String> {
        let value = format!("\"{}\"", txt.value);
        self.change(txt, &|mut there| {
            if !there.contains(&value) {
                there.push(value.clone());
            }
            there
        })
        .await
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String> {
        let is_it = |one: &String| one.trim_matches('"') == txt.value;
        self.change(txt, &|there| there.into_iter().filter(|one| !is_it(one)).collect()).await
    }
}
