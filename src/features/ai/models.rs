//! The model table: what each model accepts and costs.
//!
//! An entry is built in layers, each over the one before: defaults, the provider, the matching families in the order of
//! `families.json`, and the service's `models` from the shortest name to the longest.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock};

use parking_lot::RwLock;
use pontoon_ai_formats::{Model, ids};
use pontoon_base::wildcard;
use pontoon_service::ai::{self, ModelOptions, Price, Provider};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::price;

/// Entries that a target keeps. Clients choose the names.
const KEPT_MAX: usize = 256;

type Layer = Map<String, Value>;

#[derive(Default, Deserialize)]
struct Families {
    providers: BTreeMap<String, Layer>,
    families: Vec<Family>,
}

#[derive(Deserialize)]
struct Family {
    names: Vec<String>,
    /// Limits the family to one provider.
    provider: Option<Provider>,
    #[serde(flatten)]
    layer: Layer,
}

#[derive(Default, Deserialize)]
struct Prices {
    date: String,
    #[serde(rename = "prices")]
    models: HashMap<String, Price>,
    /// Further names and patterns of each model.
    aliases: BTreeMap<String, Vec<String>>,
}

impl Prices {
    /// An exact name takes precedence, because a dated version or `-latest` may have a price of its own.
    fn find(&self, name: &str, plain: &str) -> Option<&Price> {
        let name = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
        let aliases =
            || self.aliases.iter().flat_map(|(model, all)| all.iter().map(move |it| (it, model)));
        let exact = |name: &str| {
            let aliased = || self.models.get(aliases().find(|(alias, _)| *alias == name)?.1);
            self.models.get(name).or_else(aliased)
        };
        exact(&name).or_else(|| exact(plain)).or_else(|| {
            let matching = aliases().filter(|(pattern, _)| wildcard::matches(pattern, &name));
            self.models.get(matching.max_by_key(|(pattern, _)| pattern.len())?.1)
        })
    }
}

static FAMILIES: LazyLock<Families> = LazyLock::new(|| {
    serde_json::from_str(include_str!("models/families.json")).unwrap_or_default()
});
static PRICES: LazyLock<Prices> =
    LazyLock::new(|| serde_json::from_str(include_str!("models/prices.json")).unwrap_or_default());

/// When the built-in prices were collected.
pub fn price_date() -> &'static str {
    &PRICES.date
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) model: Model,
    pub(crate) pricing: Pricing,
}

#[derive(Debug)]
pub(crate) struct Pricing {
    /// The maker's name of the model, without its date.
    pub(crate) name: String,
    /// By the target or its service.
    pub(crate) configured: Option<Price>,
    /// The maker's; see [`Catalog::has_list_prices`].
    pub(crate) listed: Option<&'static Price>,
}

fn cached<T>(
    cache: &RwLock<HashMap<String, Arc<T>>>,
    name: &str,
    build: impl FnOnce() -> T,
) -> Arc<T> {
    if let Some(known) = cache.read().get(name) {
        return known.clone();
    }
    let (built, mut cache) = (Arc::new(build()), cache.write());
    if cache.len() >= KEPT_MAX {
        cache.clear();
    }
    cache.insert(name.to_owned(), built.clone());
    built
}

/// The table as one target sees it. The default has no target.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    provider: Provider,
    /// The names that clients may request; `None` without a target.
    pattern: Option<String>,
    provider_model: String,
    base_model: String,
    price: Option<Price>,
    account: String,
    /// By rising precedence.
    overrides: Vec<(String, ModelOptions)>,
    kept: RwLock<HashMap<String, Arc<Entry>>>,
    pricings: RwLock<HashMap<String, Arc<Pricing>>>,
}

fn layer(options: &ModelOptions) -> Layer {
    let Value::Object(mut layer) = json!(options) else { return Layer::new() };
    layer.retain(|name, value| !value.is_null() && name != "price");
    layer
}

/// Rejects an entry of `models` that has an unknown value.
pub(crate) fn check(options: &ModelOptions) -> Result<(), String> {
    options.price.iter().try_for_each(price::check).map_err(|error| error.to_string())?;
    Model::deserialize(Value::Object(layer(options))).map(drop).map_err(|error| error.to_string())
}

/// The maker's name of a model, without what clouds and routers add, and without its date.
fn normalized(name: &str) -> String {
    let name = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
    let claude = name.find("claude-").and_then(|start| name.get(start..));
    let name = claude.map_or_else(|| name.clone(), |claude| claude.replace('.', "-"));
    let mut name = name.split('@').next().unwrap_or_default();
    for suffix in ["-v1:0", "-v2:0", "-v1", "-latest"] {
        name = name.strip_suffix(suffix).unwrap_or(name);
    }
    let is_date = |end: &str| {
        end.starts_with("-20") && end.bytes().all(|it| it == b'-' || it.is_ascii_digit())
    };
    let undated = ["-2025-01-01".len(), "-20250101".len()].into_iter().find_map(|length| {
        let (start, end) = name.split_at_checked(name.len().checked_sub(length)?)?;
        is_date(end).then_some(start)
    });
    undated.unwrap_or(name).to_owned()
}

impl Catalog {
    /// `id` names the target.
    pub(crate) fn new(
        id: &str,
        target: &ai::Target,
        models: &BTreeMap<String, ModelOptions>,
    ) -> Self {
        let mut overrides: Vec<_> = models.clone().into_iter().collect();
        overrides.sort_by_key(|(pattern, _)| (!pattern.contains('*'), pattern.len()));
        // Anthropic rejects our markers beside an operator's own that has a longer lifetime.
        let mut edited = target.parameters.set.keys().chain(&target.parameters.drop);
        if edited.any(|path| path.starts_with("cache_control")) {
            let off = ModelOptions { prompt_caching: Some(false), ..ModelOptions::default() };
            overrides.push(("*".to_owned(), off));
        }
        Self {
            provider: target.provider,
            pattern: Some(target.model.clone()),
            provider_model: target.provider_model.clone(),
            base_model: target.base_model.clone(),
            price: target.price.clone(),
            account: ids::account(id),
            overrides,
            kept: RwLock::default(),
            pricings: RwLock::default(),
        }
    }

    /// The mark of the target in ids.
    pub(crate) fn account(&self) -> &str {
        &self.account
    }

    /// For the model that a client has requested.
    pub(crate) fn entry(&self, requested: &str) -> Arc<Entry> {
        let name = if self.provider_model.is_empty() { requested } else { &self.provider_model };
        cached(&self.kept, name, || self.build(name))
    }

    /// For a model that the provider has run, under the provider's name for it.
    pub(crate) fn pricing(&self, name: &str) -> Arc<Pricing> {
        cached(&self.pricings, name, || {
            let matches = |pattern: &str| pattern.is_empty() || wildcard::matches(pattern, name);
            let is_offered =
                self.provider_model.is_empty() && self.pattern.as_deref().is_some_and(matches);
            self.build_pricing(name, name, self.price.as_ref().filter(|_| is_offered))
        })
    }

    fn build_pricing(&self, name: &str, listed: &str, of_target: Option<&Price>) -> Pricing {
        let plain = normalized(listed);
        let of_service = self.overrides.iter().rev().find_map(|(pattern, options)| {
            let matches = [name, listed, &plain].iter().any(|it| wildcard::matches(pattern, it));
            options.price.as_ref().filter(|_| matches)
        });
        Pricing {
            configured: of_target.or(of_service).cloned(),
            listed: PRICES.find(listed, &plain),
            name: plain,
        }
    }

    pub(crate) fn provider(&self) -> Option<Provider> {
        self.pattern.is_some().then_some(self.provider)
    }

    fn build(&self, name: &str) -> Entry {
        let listed = if self.base_model.is_empty() { name } else { &self.base_model };
        let (plain, provider) = (normalized(listed), json!(self.provider));
        let defaults =
            ["*", provider.as_str().unwrap_or_default()].map(|it| FAMILIES.providers.get(it));
        let mut all: Layer = defaults.into_iter().flatten().flat_map(Layer::clone).collect();
        let pricing = self.build_pricing(name, listed, self.price.as_ref());
        let mut is_listed = false;
        for family in &FAMILIES.families {
            if family.provider.is_none_or(|only| only == self.provider)
                && family.names.iter().any(|pattern| wildcard::matches(pattern, &plain))
            {
                all.extend(family.layer.clone());
                is_listed = true;
            }
        }
        for (pattern, options) in &self.overrides {
            if [name, listed, &plain].iter().any(|name| wildcard::matches(pattern, name)) {
                let layer = layer(options);
                is_listed |= layer.keys().any(|name| name != "promptCaching");
                all.extend(layer);
            }
        }
        let model = Model::deserialize(Value::Object(all)).unwrap_or_default();
        let name = name
            .strip_prefix("models/")
            .filter(|_| self.provider == Provider::Gemini)
            .unwrap_or(name);
        Entry {
            model: Model {
                name: name.to_owned(),
                base_name: plain.clone(),
                account: self.account.clone(),
                is_listed,
                ..model
            },
            pricing,
        }
    }

    /// A server of one's own, or a reseller, does not charge the maker's prices.
    pub(crate) fn has_list_prices(&self) -> bool {
        let is_maker = matches!(
            self.provider,
            Provider::OpenAi
                | Provider::Azure
                | Provider::Anthropic
                | Provider::Gemini
                | Provider::Bedrock
                | Provider::Vertex
                | Provider::Mistral
                | Provider::DeepSeek
        );
        is_maker && self.pattern.is_some()
    }
}

#[cfg(test)]
mod tests {
    use pontoon_ai_formats::Reasoning;

    use super::*;

    fn catalog(provider: Provider, models: &Value) -> Catalog {
        let models = BTreeMap::deserialize(models).unwrap();
        Catalog::new("s/t", &ai::Target { provider, ..ai::Target::default() }, &models)
    }

    #[test]
    fn the_built_in_tables_are_valid() {
        assert!(
            FAMILIES.families.len() > 10 && PRICES.models.len() > 50 && price_date().len() == 10
        );
        let layers = FAMILIES.families.iter().map(|family| &family.layer);
        for layer in layers.chain(FAMILIES.providers.values()) {
            Model::deserialize(Value::Object(layer.clone())).unwrap();
        }
        PRICES.models.values().try_for_each(price::check).unwrap();
        assert!(PRICES.aliases.keys().all(|model| PRICES.models.contains_key(model)));
    }

    #[test]
    fn names_of_clouds_and_dated_names_find_the_model() {
        for (name, plain) in [
            ("us.anthropic.claude-sonnet-4-5-20250929-v1:0", "claude-sonnet-4-5"),
            ("claude-sonnet-4-5@20250929", "claude-sonnet-4-5"),
            ("anthropic/claude-opus-4.8", "claude-opus-4-8"),
            ("GPT-4o-2024-08-06", "gpt-4o"),
            ("models/gemini-2.5-pro", "gemini-2.5-pro"),
            ("éééééééé", "éééééééé"),
        ] {
            assert_eq!(normalized(name), plain);
        }
    }

    #[test]
    fn list_prices_apply_only_at_makers_and_to_exact_names() {
        let price = |provider, name| {
            let catalog = catalog(provider, &json!({}));
            catalog
                .entry(name)
                .pricing
                .listed
                .filter(|_| catalog.has_list_prices())
                .map(|it| it.input)
        };
        assert_eq!(price(Provider::OpenAi, "gpt-5.1-codex"), Some(1.25));
        assert_eq!(price(Provider::OpenAi, "omni-moderation-latest"), Some(0.0));
        assert!(price(Provider::Gemini, "models/gemini-flash-latest").is_some());
        assert_eq!(price(Provider::OpenAi, "gpt-4o-2024-08-06"), Some(2.5));
        assert_eq!(price(Provider::OpenAi, "gpt-4o-2024-05-13"), Some(5.0));
        assert_eq!(price(Provider::OpenAi, "gpt-4o-unheard-of"), None);
        assert_eq!(price(Provider::Vllm, "gpt-4o"), None);
    }

    #[test]
    fn the_longest_override_wins_and_keeps_the_rest() {
        let models = json!({"claude-*": {"maxOutputTokens": 1, "price": {"input": 7}}, "claude-haiku-*": {"maxOutputTokens": 2}});
        let entry = catalog(Provider::Anthropic, &models).entry("claude-haiku-4-5");
        assert_eq!(
            (entry.model.max_output_tokens, entry.model.reasoning),
            (Some(2), Reasoning::Budget)
        );
        assert_eq!(entry.pricing.configured.as_ref().map(|it| it.input), Some(7.0));
        let wrong = ModelOptions { sampling: Some("some".to_owned()), ..ModelOptions::default() };
        assert!(check(&wrong).unwrap_err().contains("withoutReasoning"));
    }
}
