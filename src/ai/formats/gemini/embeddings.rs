//! `batchEmbedContents`, for clients of `/v1/embeddings`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::call::Call;
use crate::failure::Failure;
use crate::json::{Members, compact};

pub(crate) fn request(body: &Value, model: &str) -> Result<Value, Failure> {
    let input = &body["input"];
    let texts = input.as_array().map_or(std::slice::from_ref(input), Vec::as_slice);
    if !texts.iter().all(Value::is_string) {
        return Err(Failure::untranslatable("`input` as tokens"));
    }
    let model = format!("models/{model}");
    let one = |text| {
        compact(
            json!({"model": model, "content": {"parts": [{"text": text}]}, "outputDimensionality": body["dimensions"]}),
        )
    };
    Ok(json!({"requests": texts.iter().map(one).collect::<Value>()}))
}

#[derive(Deserialize)]
struct Embedding {
    values: Vec<f32>,
}

/// Gemini tells no usage here: it is the estimate.
pub(crate) fn answer(body: &[u8], call: &Call) -> Option<Bytes> {
    let is_encoded = Members::parse(&call.bytes).ok()?.get("encoding_format") == Some("base64");
    let embeddings: Vec<Embedding> = Members::parse(body).ok()?.get("embeddings")?;
    let data = embeddings.into_iter().enumerate().map(|(index, Embedding { values })| {
        let encoded = || STANDARD.encode(values.iter().flat_map(|value| value.to_le_bytes()).collect::<Vec<_>>());
        json!({"object": "embedding", "index": index, "embedding": if is_encoded { json!(encoded()) } else { json!(values) }})
    });
    let usage = json!({"prompt_tokens": call.input_estimate, "total_tokens": call.input_estimate});
    Some(json!({"object": "list", "data": data.collect::<Value>(), "model": call.model, "usage": usage}).to_string().into())
}
