//! Lets a conversation of the Responses API refer to earlier output.
//!
//! Ids of a provider that stores responses are marked with its account. The output of other providers is kept in the cache of the
//! peers, and takes the place of each `item_reference`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use pontoon_ai_formats::json::{self, Members, text};
use pontoon_ai_formats::{Call, Failure, Format, ids, sse};
use pontoon_base::hex;
use pontoon_http::{Body, Exchange, Response};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::body;
use crate::cache_shard::{About, Entry, Question};
use crate::caller::Caller;
use crate::gateway::Gateway;
use crate::stream_filter::{self, Filter, Flow};

const TTL: Duration = Duration::from_hours(1);
/// Earlier responses that one request may refer to.
const RESPONSES_MAX: usize = 1000;
/// A client's next request may overtake the entry on its way to another peer.
const SECOND_LOOK: Duration = Duration::from_millis(300);

/// Passes each piece of a body through `edit`. Pieces are a whole JSON text, or whole events.
fn edit(response: &mut Response, mut edit: impl FnMut(Bytes) -> Bytes + Send + 'static) {
    body::replace(response, |source| {
        Body::stream(source.map_frame(move |frame| frame.map_data(&mut edit)))
    });
}

pub(super) fn mark(response: &mut Response, account: &str) {
    let account = account.to_owned();
    edit(response, move |piece| ids::mark(&piece, &account).into_owned().into());
}

/// As [`mark`], for a body whose pieces may end anywhere.
pub(super) async fn mark_raw(response: &mut Response, account: &str) -> Result<(), Failure> {
    if body::is_stream(response) {
        stream_filter::filter(response, WholeEvents);
    } else {
        body::of_response(response).await?;
    }
    mark(response, account);
    Ok(())
}

struct WholeEvents;

impl Filter for WholeEvents {
    fn event(&mut self, event: &[u8], out: &mut Vec<u8>) -> Flow {
        out.extend_from_slice(event);
        Flow::Continue(())
    }

    fn end(&mut self, failure: Option<Failure>, out: &mut Vec<u8>) {
        if let Some(failure) = failure {
            sse::write(out, &failure.body(Format::Responses));
        }
    }
}

/// Only its caller finds a response.
fn scope(caller: &Caller, response: &str) -> String {
    let owner = caller.key_sha256.map(|hash| hex::lower(&hash));
    let owner = owner.as_deref().map(Arc::from).or_else(|| caller.name()).unwrap_or_default();
    hex::lower(&Sha256::digest(format!("items {response} {owner}")))
}

/// The output in a whole response, or in the last event of a stream.
fn output(piece: &Bytes) -> Option<String> {
    let of = |json: &[u8]| Some(Members::parse(json).ok()?.raw("output")?.to_owned());
    if json::may_be_object(piece) {
        return of(piece);
    }
    let is_last = |event: &Bytes| {
        event.starts_with(b"event: response.completed")
            || event.starts_with(b"event: response.incomplete")
    };
    let last = sse::Splitter::all(piece.clone()).find(is_last)?;
    of(Members::parse(&sse::data(&last)).ok()?.raw("response")?.as_bytes())
}

/// Keeps the output of a translated response, unless its request has `store: false`.
pub(super) fn keep(
    response: &mut Response,
    call: &Call,
    caller: &Caller,
    gateway: &Arc<Gateway>,
    target: &str,
) {
    let is_stored =
        Members::parse(&call.bytes).is_ok_and(|members| members.get("store") != Some(false));
    let Some(context) = call.translation.as_ref().filter(|_| is_stored) else { return };
    let (gateway, scope) = (gateway.clone(), scope(caller, &context.id));
    let about = About {
        id: scope.clone(),
        middleware: target.to_owned(),
        key: caller.name().unwrap_or_default().to_string(),
        model: call.model.clone(),
        ..About::default()
    };
    edit(response, move |piece| {
        if let Some(body) = output(&piece) {
            let entry = Entry {
                about: about.clone(),
                scope: scope.clone(),
                ttl: Some(TTL),
                body,
                ..Entry::default()
            };
            drop(gateway.cache.ask(&scope, Question::Put(Box::new(entry))));
        }
        piece
    });
}

async fn find(gateway: &Gateway, scope: String) -> Vec<Value> {
    let look = || {
        let question = Question::Find {
            scope: scope.clone(),
            id: scope.clone(),
            vector: Vec::new(),
            distance_max: 0.0,
            listed_max: 0,
        };
        gateway.cache.ask(&scope, question)
    };
    let mut hit = look().await.hit;
    if hit.is_none() {
        tokio::time::sleep(SECOND_LOOK).await;
        hit = look().await.hit;
    }
    hit.and_then(|hit| serde_json::from_str(&hit.body).ok()).unwrap_or_default()
}

/// The id of the translated item that `item` refers to.
fn reference(item: &Value) -> Option<&str> {
    let id = text(item.get("id")?);
    (item.get("type")? == "item_reference" && ids::response_of(id).is_some()).then_some(id)
}

/// `call` with the items that it refers to.
pub(super) async fn resolve(
    gateway: &Gateway,
    exchange: &Exchange,
    call: Call,
) -> Result<Call, Failure> {
    let mut input: Vec<Value> = Members::parse(&call.bytes)?.get("input").unwrap_or_default();
    let responses: BTreeSet<_> =
        input.iter().filter_map(reference).filter_map(ids::response_of).collect();
    if responses.is_empty() {
        return Ok(call);
    }
    if responses.len() > RESPONSES_MAX {
        return Err(Failure::invalid(format!(
            "the input refers to more than {RESPONSES_MAX} responses: use `store: false`"
        )));
    }
    let caller = Caller::of(exchange);
    let found =
        join_all(responses.into_iter().map(|response| find(gateway, scope(&caller, response))))
            .await;
    let by_id = found
        .into_iter()
        .flatten()
        .filter_map(|item| Some((item.get("id")?.as_str()?.to_owned(), item)));
    let mut known: HashMap<String, Value> = by_id.collect();
    for item in &mut input {
        let Some(id) = reference(item) else { continue };
        // Each item is taken once, so that a small request cannot grow without bound.
        *item = known.remove(id).ok_or_else(|| {
            let message = format!(
                "the item `{id:.80}` is unknown, repeated or expired; with `store: false`, clients send earlier items in full"
            );
            Failure::new(400, "item_not_found", message)
        })?;
    }
    Call::parse(call.format, call.edited(|_| vec![("input", input.into())]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_id_that_is_split_across_frames_is_marked() {
        let account = ids::account("a");
        for (media_type, start) in [(body::JSON, ""), (body::EVENTS, "data: ")] {
            let first = Bytes::from(format!("{start}{{\"id\":\"re"));
            let split = Body::from(Bytes::from_static(b"sp_1\"}\n\n")).behind(first, None);
            let mut response = body::answer(media_type, split);
            mark_raw(&mut response, &account).await.unwrap();
            let whole = body::of_response(&mut response).await.unwrap();
            assert_eq!(whole, format!("{start}{{\"id\":\"resp_{account}1\"}}\n\n"));
        }
    }
}
