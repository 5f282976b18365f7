//! The allow list of on-demand certificates, and the state of each name.

use std::collections::BTreeMap;

use http::StatusCode;
use pontoon_acme::book::Batch;
use pontoon_acme::inventory::Inventory;
use pontoon_acme::on_demand::is_host_name;
use pontoon_acme::state::{key_of, place_of};
use pontoon_cluster::Revision;
use pontoon_cluster::records::{Kind, Write};
use pontoon_feature::api::problem::Problem;
use pontoon_http::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::certificates::OrderState;
use super::parts::{ApiRequest, ApiState, PathValues, RequestHead};
use super::{certificates, json_response, list};

/// Names in one request.
const EDITS_MAX: usize = 10_000;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Edits {
    add: Vec<String>,
    remove: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct NameState {
    name: String,
    resolver: String,
    /// It is in the allow list.
    listed: bool,
    #[serde(flatten)]
    order: OrderState,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_after: Option<String>,
}

impl ApiState {
    pub(super) fn allowed_names(
        &self,
        head: &RequestHead,
        resolver: &str,
    ) -> Result<Response, Problem> {
        self.check_resolver(resolver)?;
        let (inventory, prefix) = (self.parts.store.inventory(), key_of(resolver, ""));
        let keys = inventory.records().of(Kind::AllowedNames).with_prefix(&prefix);
        let keys: Vec<_> = keys.map(|(key, _)| key).collect();
        Ok(list::page_of(keys, &head.query, |key| state(&inventory, resolver, &place_of(key).1)))
    }

    pub(super) fn name_state(&self, values: &PathValues) -> Result<Response, Problem> {
        let (resolver, name) = (values.text(0), host_name(&values.text(1))?);
        self.check_resolver(&resolver)?;
        Ok(json_response(StatusCode::OK, &state(&self.parts.store.inventory(), &resolver, &name)))
    }

    pub(super) async fn set_name(
        &self,
        asked: &ApiRequest,
        is_allowed: bool,
    ) -> Result<Response, Problem> {
        let name = host_name(&asked.values.text(1))?;
        let edits = [(name.clone(), is_allowed)].into();
        let revision = self.store_names(asked, edits).await?;
        let body = state(&self.parts.store.inventory(), &asked.values.text(0), &name);
        Ok(json_response(
            StatusCode::OK,
            &self.with_progress(&asked.head.query, revision, body).await,
        ))
    }

    pub(super) async fn edit_names(&self, asked: &ApiRequest) -> Result<Response, Problem> {
        let Edits { add, remove } = serde_json::from_slice(&asked.body).map_err(|error| {
            Problem::bad_request(format!(
                "the body must be JSON with the lists `add` and `remove`: {error}"
            ))
        })?;
        if add.len() + remove.len() > EDITS_MAX {
            return Err(Problem::bad_request(format!(
                "at most {EDITS_MAX} names can be changed at once"
            )));
        }
        let all =
            add.iter().map(|name| (name, true)).chain(remove.iter().map(|name| (name, false)));
        let edits = all.map(|(name, is_allowed)| Ok((host_name(name)?, is_allowed)));
        let revision = self.store_names(asked, edits.collect::<Result<_, Problem>>()?).await?;
        Ok(json_response(StatusCode::OK, &self.write_progress(&asked.head.query, revision).await))
    }

    async fn store_names(
        &self,
        asked: &ApiRequest,
        edits: BTreeMap<String, bool>,
    ) -> Result<Revision, Problem> {
        let resolver = asked.values.text(0);
        self.check_resolver(&resolver)?;
        if !self.parts.allow_lists.contains(&resolver) {
            let hint =
                format!("set certificatesResolvers.{resolver}.acme.onDemand.allowList to true");
            let detail = format!("the resolver `{resolver}` has no allow list");
            return Err(Problem::new(StatusCode::CONFLICT, detail).with("hint", json!(hint)));
        }
        self.await_records().await;
        let mut batch = Batch::default();
        for (name, is_allowed) in edits {
            let write = Write::delete(Kind::AllowedNames, key_of(&resolver, &name));
            batch.record(Write { value: is_allowed.then(|| "".into()), ..write });
        }
        self.commit(batch, &self.parts.store.inventory(), &asked.head).await
    }
}

/// The name as a handshake has it.
fn host_name(text: &str) -> Result<String, Problem> {
    let name = pontoon_compile::certificate_names::ascii(text);
    if is_host_name(&name) {
        return Ok(name);
    }
    Err(Problem::bad_request(format!(
        "`{text}` is not a host name such as shop.example.com; nothing was changed"
    )))
}

/// What can be shown to the owner of a name.
fn state(inventory: &Inventory, resolver: &str, name: &str) -> NameState {
    let key = key_of(resolver, name);
    let has = |kind| inventory.records().of(kind).get(&key).is_some();
    let certificate = inventory.covering(name).max_by_key(|one| one.pair.not_after);
    let record = inventory.order(certificate.map_or(&key, |one| &one.key));
    let order = if certificate.is_some() || record.is_some() || has(Kind::RequestedNames) {
        OrderState::new(&record.unwrap_or_default(), certificate.is_some())
    } else {
        OrderState::none()
    };
    NameState {
        name: name.to_owned(),
        resolver: resolver.to_owned(),
        listed: has(Kind::AllowedNames),
        order,
        not_after: certificate.map(|it| certificates::instant(it.pair.not_after)),
    }
}
