//! Translates embeddings between `OpenAI`'s API and Google's.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use super::client_request::{field, list};
use crate::call::Call;
use crate::failure::Failure;
use crate::json::{self, Members, compact, items, set, text};
use crate::model::Model;
use crate::translate::Translation;

/// Gemini's limit for one batch.
const BATCH_MAX: usize = 100;
/// `OpenAI`'s limit for one request.
const INPUTS_MAX: usize = 2048;
const DIMENSIONS: &str = "outputDimensionality";
const SETTINGS: [&str; 4] = ["taskType", "title", DIMENSIONS, "autoTruncate"];

/// How a provider takes embeddings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EmbeddingApi {
    OpenAi,
    Gemini,
    /// Vertex AI, for Gemini models.
    Vertex,
    /// Vertex AI, for its older models.
    Predict,
}

/// What yields one vector, in Gemini's terms.
struct Input {
    content: Value,
    settings: Value,
}

impl Input {
    fn of_request(request: &Value) -> Self {
        let nested = Some(field(request, "embedContentConfig")).filter(|it| it.is_object());
        let setting = |name| {
            let inner = nested.map(|config| field(config, name)).filter(|it| !it.is_null());
            (name, inner.unwrap_or_else(|| field(request, name)).clone())
        };
        let settings = compact(SETTINGS.into_iter().map(setting).collect());
        Self { content: request["content"].clone(), settings }
    }

    fn setting(&self, name: &str) -> &Value {
        json::get(&self.settings, name)
    }

    fn text(&self) -> Result<String, Failure> {
        let parts = list(field(&self.content, "parts"));
        let texts: Option<Vec<_>> = parts.iter().map(|part| part["text"].as_str()).collect();
        let texts = texts.ok_or_else(|| Failure::untranslatable("an embedding of media"))?;
        Ok(texts.join("\n\n"))
    }
}

impl EmbeddingApi {
    /// One body for each batch, and the method of Google's that takes them.
    pub fn translate(
        self,
        call: &Call,
        model: &Model,
    ) -> Result<(Translation, Option<&'static str>), Failure> {
        let inputs = inputs(&json::parse(&call.bytes)?)?;
        let is_single = inputs.len() == 1;
        let method = match self {
            Self::OpenAi => None,
            Self::Vertex if is_single => Some("embedContent"),
            Self::Gemini | Self::Vertex => Some("batchEmbedContents"),
            Self::Predict => Some("predict"),
        };
        let mut bodies = Vec::new();
        for batch in inputs.chunks(if self == Self::OpenAi { INPUTS_MAX } else { BATCH_MAX }) {
            bodies.push(self.body(batch, &model.name, is_single)?.to_string().into());
        }
        Ok((Translation::of_embeddings(bodies, call), method))
    }

    fn body(self, batch: &[Input], model: &str, is_single: bool) -> Result<Value, Failure> {
        let written = batch.iter().map(|input| self.item(input, model));
        let mut all = written.collect::<Result<Vec<_>, _>>()?;
        Ok(match self {
            Self::OpenAi => compact(
                json!({"model": model, "input": all, "dimensions": shared(batch, DIMENSIONS)?}),
            ),
            Self::Vertex if is_single => all.pop().unwrap_or_default(),
            Self::Gemini | Self::Vertex => json!({"requests": all}),
            Self::Predict => {
                let (size, truncates) =
                    (shared(batch, DIMENSIONS)?, shared(batch, "autoTruncate")?);
                json!({"instances": all, "parameters": compact(json!({DIMENSIONS: size, "autoTruncate": truncates}))})
            }
        })
    }

    fn item(self, input: &Input, model: &str) -> Result<Value, Failure> {
        let [task, title, size, _] = SETTINGS.map(|name| input.setting(name));
        Ok(compact(match self {
            Self::OpenAi if title.is_string() => {
                format!("{}\n\n{}", text(title), input.text()?).into()
            }
            Self::OpenAi => input.text()?.into(),
            Self::Gemini => {
                json!({"model": format!("models/{model}"), "content": input.content, "taskType": task, "title": title, DIMENSIONS: size})
            }
            Self::Vertex => json!({"content": input.content, "embedContentConfig": input.settings}),
            Self::Predict => json!({"content": input.text()?, "task_type": task, "title": title}),
        }))
    }
}

/// A setting that an API takes once for all inputs.
fn shared<'a>(batch: &'a [Input], name: &str) -> Result<Option<&'a Value>, Failure> {
    let first = batch.first().map(|input| input.setting(name));
    if batch.iter().any(|input| Some(input.setting(name)) != first) {
        return Err(Failure::untranslatable(&format!("a batch with several values of `{name}`")));
    }
    Ok(first)
}

fn inputs(body: &Value) -> Result<Vec<Input>, Failure> {
    let (input, requests) = (&body["input"], &body["requests"]);
    let given = match (input, requests) {
        (Value::Null, Value::Null) => std::slice::from_ref(body),
        (Value::Null, _) => list(requests),
        (Value::Array(_), _) => items(input),
        _ => std::slice::from_ref(input),
    };
    if !input.is_null() && !given.iter().all(Value::is_string) {
        return Err(Failure::untranslatable("`input` as tokens"));
    }
    if !(1..=INPUTS_MAX).contains(&given.len()) {
        return Err(Failure::invalid(format!("the request must have 1 to {INPUTS_MAX} texts")));
    }
    let settings = compact(json!({DIMENSIONS: body["dimensions"].as_u64()}));
    let read = |one: &Value| {
        if !input.is_null() {
            Ok(Input { content: json!({"parts": [{"text": one}]}), settings: settings.clone() })
        } else if one["content"].is_object() {
            Ok(Input::of_request(one))
        } else {
            Err(Failure::invalid("each request for an embedding needs `content`"))
        }
    };
    given.iter().map(read).collect()
}

#[derive(Deserialize)]
struct Embedding {
    #[serde(alias = "embedding")]
    values: Vec<f32>,
    #[serde(default)]
    index: usize,
    statistics: Option<Value>,
}

#[derive(Deserialize)]
struct Prediction {
    embeddings: Embedding,
}

/// A response of any of the APIs.
struct Vectors {
    all: Vec<Vec<f32>>,
    /// As `usageMetadata`, if the provider has reported it.
    usage: Option<Value>,
}

impl Vectors {
    fn read(response: &[u8]) -> Option<Self> {
        let members = Members::parse(response).ok()?;
        let mut embeddings: Vec<Embedding> = members
            .get("embeddings")
            .or_else(|| members.get("data"))
            .or_else(|| Some(vec![members.get("embedding")?]))
            .or_else(|| {
                let predictions: Vec<Prediction> = members.get("predictions")?;
                Some(predictions.into_iter().map(|one| one.embeddings).collect())
            })?;
        embeddings.sort_by_key(|one| one.index);
        let counts = embeddings.iter().map(|one| tokens(one.statistics.as_ref(), "tokenCount"));
        let count = tokens(members.get("usage").as_ref(), "promptTokens").or_else(|| counts.sum());
        let usage = members.get("usageMetadata").or_else(|| count.map(metadata));
        Some(Self { all: embeddings.into_iter().map(|one| one.values).collect(), usage })
    }

    fn tokens(&self) -> Option<u64> {
        tokens(self.usage.as_ref(), "promptTokenCount")
    }

    fn write_gemini(&self, is_batch: bool) -> Bytes {
        #[derive(serde::Serialize)]
        struct Vector<'a> {
            values: &'a [f32],
        }
        let all: Vec<_> = self.all.iter().map(|values| Vector { values }).collect();
        let mut out = Vec::from(if is_batch { "{\"embeddings\":" } else { "{\"embedding\":" });
        if is_batch {
            json::write(&mut out, &all);
        } else {
            json::write(&mut out, &all.first());
        }
        if let Some(usage) = &self.usage {
            out.extend_from_slice(b",\"usageMetadata\":");
            json::write(&mut out, usage);
        }
        out.push(b'}');
        out.into()
    }

    /// The format requires a usage, so it may be the estimate.
    fn write_openai(&self, call: &Call, is_encoded: bool) -> Bytes {
        let data = self.all.iter().enumerate().map(|(index, values)| {
            let encoded = || STANDARD.encode(values.iter().flat_map(|value| value.to_le_bytes()).collect::<Vec<_>>());
            json!({"object": "embedding", "index": index, "embedding": if is_encoded { json!(encoded()) } else { json!(values) }})
        });
        let tokens = self.tokens().unwrap_or(call.input_estimate);
        let mut whole = json!({"object": "list", "model": call.model, "usage": {"prompt_tokens": tokens, "total_tokens": tokens}});
        set(&mut whole, "data", data.collect::<Value>());
        whole.to_string().into()
    }
}

/// Limited to 32 bits, so that sums cannot overflow.
fn tokens(usage: Option<&Value>, name: &str) -> Option<u64> {
    u32::deserialize(field(usage?, name)).ok().map(u64::from)
}

fn metadata(tokens: u64) -> Value {
    json!({"promptTokenCount": tokens})
}

/// The responses to several batches as one.
pub fn join_batches(responses: &[Bytes]) -> Result<Bytes, Failure> {
    let batches: Option<Vec<_>> =
        responses.iter().map(|response| Vectors::read(response)).collect();
    let batches = batches
        .ok_or_else(|| Failure::broken("a batch of embeddings is not in the expected format"))?;
    let usage = batches.iter().map(Vectors::tokens).sum::<Option<u64>>().map(metadata);
    let all = batches.into_iter().flat_map(|batch| batch.all).collect();
    Ok(Vectors { all, usage }.write_gemini(true))
}

/// The response for the client, and one that has only the usage that the provider has reported.
pub(crate) fn answer(body: &[u8], call: &Call) -> Option<(Bytes, Bytes)> {
    let (request, vectors) = (Members::parse(&call.bytes).ok()?, Vectors::read(body)?);
    let written = if request.raw("input").is_some() {
        vectors.write_openai(call, request.get("encoding_format") == Some("base64"))
    } else {
        vectors.write_gemini(request.raw("requests").is_some())
    };
    Some((written, json!({"usageMetadata": vectors.usage}).to_string().into()))
}
