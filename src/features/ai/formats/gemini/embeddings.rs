//! `batchEmbedContents`, for clients of `/v1/embeddings`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::call::Call;
use crate::failure::Failure;
use crate::json::{self, Members, compact};

/// Gemini's limit for one batch.
const BATCH_MAX: usize = 100;
/// The limit of the clients' format for one request.
const INPUTS_MAX: usize = 2048;

/// One body for each batch.
pub(crate) fn requests(body: &Value, model: &str) -> Result<Vec<Value>, Failure> {
    let input = &body["input"];
    let texts = input.as_array().map_or(std::slice::from_ref(input), Vec::as_slice);
    if !texts.iter().all(Value::is_string) {
        return Err(Failure::untranslatable("`input` as tokens"));
    }
    if !(1..=INPUTS_MAX).contains(&texts.len()) {
        return Err(Failure::invalid(format!("`input` must have 1 to {INPUTS_MAX} texts")));
    }
    let model = format!("models/{model}");
    let one = |text| {
        compact(
            json!({"model": model, "content": {"parts": [{"text": text}]}, "outputDimensionality": body["dimensions"]}),
        )
    };
    Ok(texts
        .chunks(BATCH_MAX)
        .map(|texts| json!({"requests": texts.iter().map(one).collect::<Value>()}))
        .collect())
}

/// The embeddings in a response of `batchEmbedContents`, or of Vertex AI's `predict`.
fn embeddings(response: &[u8]) -> Option<Vec<&RawValue>> {
    #[derive(Deserialize)]
    struct Prediction<'a> {
        #[serde(borrow)]
        embeddings: &'a RawValue,
    }
    let members = Members::parse(response).ok()?;
    members.get("embeddings").or_else(|| {
        let predictions: Vec<Prediction<'_>> = members.get("predictions")?;
        Some(predictions.into_iter().map(|one| one.embeddings).collect())
    })
}

/// The responses to several batches as one.
pub fn join_batches(responses: &[Bytes]) -> Result<Bytes, Failure> {
    let mut all: Vec<&RawValue> = Vec::new();
    for response in responses {
        all.extend(embeddings(response).ok_or_else(|| {
            Failure::broken("a batch of embeddings is not in the expected format")
        })?);
    }
    let mut out = b"{\"embeddings\":".to_vec();
    json::write(&mut out, &all);
    out.push(b'}');
    Ok(out.into())
}

#[derive(Deserialize)]
struct Embedding {
    values: Vec<f32>,
    statistics: Option<Statistics>,
}

#[derive(Deserialize)]
struct Statistics {
    token_count: u32,
}

/// Only Vertex AI reports the usage; otherwise it is the estimate.
pub(crate) fn answer(body: &[u8], call: &Call) -> Option<Bytes> {
    let is_encoded = Members::parse(&call.bytes).ok()?.get("encoding_format") == Some("base64");
    let parsed = embeddings(body)?.into_iter().map(|one| serde_json::from_str(one.get()).ok());
    let embeddings: Vec<Embedding> = parsed.collect::<Option<_>>()?;
    let counts = embeddings.iter().map(|one| Some(u64::from(one.statistics.as_ref()?.token_count)));
    let tokens = counts.sum::<Option<u64>>().unwrap_or(call.input_estimate);
    let data = embeddings.into_iter().enumerate().map(|(index, Embedding { values, .. })| {
        let encoded = || STANDARD.encode(values.iter().flat_map(|value| value.to_le_bytes()).collect::<Vec<_>>());
        json!({"object": "embedding", "index": index, "embedding": if is_encoded { json!(encoded()) } else { json!(values) }})
    });
    let usage = json!({"prompt_tokens": tokens, "total_tokens": tokens});
    Some(json!({"object": "list", "data": data.collect::<Value>(), "model": call.model, "usage": usage}).to_string().into())
}
