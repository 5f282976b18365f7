//! Finds the ids of a provider's objects in JSON, in lines of JSON and in events.
//!
//! An id is recognized by its position, since a function's arguments may have a `file_id` too. Names count in any case, with
//! escapes and when repeated, as some server would read them.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::LazyLock;

use regex::bytes::Regex;

use crate::Failure;

const DEPTH_MAX: usize = 256;
const REFERENCES_MAX: usize = 200_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The id of the response itself.
    Own,
    /// An object without which the request cannot run.
    Object,
    /// A file with the requests or results of a batch, whose lines have ids too.
    BatchFile,
    /// An object that cannot be created through the gateway, such as a vector store.
    External,
    /// The id of an item that is sent in full, so that another account can take it.
    Item,
    /// An earlier response, for the diagnosis of the prompt cache.
    Hint,
    /// Reasoning that only one account can decrypt.
    Encrypted,
}

#[derive(Debug)]
pub struct Reference<'a> {
    pub kind: Kind,
    pub id: Cow<'a, str>,
    /// Without the quotes.
    pub range: Range<usize>,
}

/// An open object or array.
#[derive(Default)]
struct Level<'a> {
    is_array: bool,
    /// The member that holds it, in lower case.
    name: Cow<'a, str>,
    /// The member that is being read.
    member: Cow<'a, str>,
    is_user_data: bool,
    /// It is the response, or wraps it.
    is_outermost: bool,
    has_role: bool,
    /// Its member `type`, which may follow the ids.
    tag: Cow<'a, str>,
    candidates: Vec<(Kind, Cow<'a, str>, Range<usize>)>,
}

/// False for an ordinary request: it names no sealed id and no file, and uses nothing that creates an object.
pub fn may_involve_objects(request: &[u8]) -> bool {
    static WORDS: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"pontoon[oh]|file_id|thread"|container"|audio"|code_execution|web_search_2|web_fetch_2"#)
            .expect("the pattern is constant and valid")
    });
    WORDS.is_match(request)
}

/// What the member `name` of an object called `parent` may be.
pub fn classify(parent: &str, name: &str) -> Option<Kind> {
    let is_item = || matches!(parent, "input" | "output" | "item" | "data" | "instructions");
    Some(match (parent, name) {
        ("diagnostics", "previous_message_id") | (_, "comparison_response_id") => Kind::Hint,
        ("results", "file_id") | ("conversation" | "prompt" | "voice" | "video", "id") => {
            Kind::External
        }
        ("container" | "audio", "id") => Kind::Object,
        _ => match name {
            "previous_response_id"
            | "previous_message_id"
            | "previous_request_id"
            | "response_id"
            | "approval_request_id"
            | "file_id"
            | "file_ids"
            | "container"
            | "container_id" => Kind::Object,
            "input_file_id" | "output_file_id" | "error_file_id" => Kind::BatchFile,
            "conversation"
            | "vector_store_ids"
            | "skill_id"
            | "tunnel_id"
            | "cachedcontent"
            | "cached_content"
            | "filesearchstorenames"
            | "file_search_store_names"
            | "ragcorpus"
            | "rag_corpus"
            | "ragcorpora"
            | "rag_corpora"
            | "datastore" => Kind::External,
            "item_id" | "first_id" | "last_id" => Kind::Item,
            "id" if is_item() => Kind::Item,
            "encrypted_content" if is_item() => Kind::Encrypted,
            _ => return None,
        },
    })
}

/// All references, in the order of the text.
pub fn find(text: &[u8]) -> Result<Vec<Reference<'_>>, Failure> {
    let (mut levels, mut found) = (Vec::<Level<'_>>::new(), Vec::new());
    let (mut at, mut candidates) = (0, 0);
    while let Some(byte) = text.get(at) {
        at += 1;
        match byte {
            b'{' | b'[' => levels.push(Level::within(levels.last(), *byte == b'[')),
            b'}' | b']' => {
                if let Some(level) = levels.pop() {
                    level.close(text, &mut found);
                }
            }
            b'"' => {
                let range = at..string_end(text, at);
                at = range.end + 1;
                if let Some(level) = levels.iter_mut().rfind(|level| !level.is_array) {
                    candidates += usize::from(level.read_string(text, range));
                }
            }
            // A comment between events may have any character.
            b':' if levels.is_empty() && (at == 1 || text.get(at - 2) == Some(&b'\n')) => {
                let rest = text.get(at..).unwrap_or_default();
                at += memchr::memchr(b'\n', rest).unwrap_or(rest.len());
            }
            _ => {}
        }
        if levels.len() > DEPTH_MAX || candidates > REFERENCES_MAX {
            return Err(Failure::invalid(format!(
                "the body has more than {DEPTH_MAX} levels or {REFERENCES_MAX} ids"
            )));
        }
    }
    found.sort_by_key(|reference| reference.range.start);
    Ok(found)
}

/// `text` with other contents for some strings. The ranges ascend.
pub fn replace(text: &[u8], edits: impl IntoIterator<Item = (Range<usize>, String)>) -> Vec<u8> {
    let (mut out, mut copied) = (Vec::with_capacity(text.len()), 0);
    for (range, content) in edits {
        let quoted = serde_json::Value::String(content).to_string().into_bytes();
        out.extend_from_slice(text.get(copied..range.start).unwrap_or_default());
        out.extend_from_slice(quoted.get(1..quoted.len() - 1).unwrap_or_default());
        copied = range.end;
    }
    out.extend_from_slice(text.get(copied..).unwrap_or_default());
    out
}

impl<'a> Level<'a> {
    fn within(parent: Option<&Self>, is_array: bool) -> Self {
        let Some(parent) = parent else {
            return Self { is_array, is_outermost: true, ..Self::default() };
        };
        let name = if parent.is_array { &parent.name } else { &parent.member }.clone();
        let is_user_data = match &*name {
            // Users name the variables of a prompt, whose values may be files.
            _ if parent.name == "variables" => false,
            "metadata" | "attributes" | "documents" | "headers" | "args" | "arguments"
            | "parameters" | "properties" | "schema" | "input_schema" | "input_examples" => true,
            "input" => !parent.is_outermost && parent.name != "params" && !parent.is_array,
            "response" => !parent.is_outermost,
            _ => false,
        };
        Self {
            is_array,
            is_user_data: is_user_data || parent.is_user_data,
            is_outermost: parent.is_outermost
                && matches!(&*name, "response" | "body" | "result" | "message"),
            name,
            ..Self::default()
        }
    }

    /// Returns whether the string may be a reference.
    fn read_string(&mut self, text: &'a [u8], range: Range<usize>) -> bool {
        if self.is_user_data {
            return false;
        }
        if text.get(range.end + 1..).unwrap_or_default().trim_ascii_start().starts_with(b":") {
            self.member = fold_case(decode(text, &range));
            return false;
        }
        let kind = match &*self.member {
            "type" => {
                self.tag = decode(text, &range);
                None
            }
            "role" => {
                self.has_role = true;
                None
            }
            "id" if self.is_outermost => Some(Kind::Own),
            "fileuri" | "file_uri" | "url" | "image_url" | "file_url" => {
                is_stored_file(&decode(text, &range)).then_some(Kind::External)
            }
            name => classify(&self.name, name),
        };
        let Some(kind) = kind.filter(|_| !range.is_empty()) else { return false };
        self.candidates.push((kind, self.member.clone(), range));
        true
    }

    fn close(self, text: &'a [u8], found: &mut Vec<Reference<'a>>) {
        let is_reference = self.tag == "item_reference" || (self.tag.is_empty() && !self.has_role);
        for (kind, name, range) in self.candidates {
            let id = decode(text, &range);
            let kind = match &*name {
                "id" if kind == Kind::Item && is_reference => Kind::Object,
                "file_id" if self.tag == "file_citation" => Kind::External,
                "skill_id" if self.tag == "anthropic" && !id.starts_with("skill") => continue,
                _ => kind,
            };
            found.push(Reference { kind, id, range });
        }
    }
}

/// Whether a provider reads `url` with the gateway's credentials.
fn is_stored_file(url: &str) -> bool {
    let start = url.trim_start().chars().take(64).collect::<String>().to_ascii_lowercase();
    ["gs://", "s3://", "files/"].iter().any(|prefix| start.starts_with(prefix))
        || start.contains("generativelanguage.googleapis.com")
}

fn string_end(text: &[u8], mut at: usize) -> usize {
    while let Some(offset) =
        text.get(at..).and_then(|rest| memchr::memchr3(b'"', b'\\', b'\n', rest))
    {
        at += offset;
        if text.get(at) != Some(&b'\\') {
            return at;
        }
        at += 2;
    }
    text.len()
}

fn decode<'a>(text: &'a [u8], range: &Range<usize>) -> Cow<'a, str> {
    let content = text.get(range.clone()).unwrap_or_default();
    let escaped = text.get(range.start - 1..=range.end).filter(|_| content.contains(&b'\\'));
    let decoded = escaped.and_then(|quoted| serde_json::from_slice::<String>(quoted).ok());
    decoded.map_or_else(|| String::from_utf8_lossy(content), Cow::Owned)
}

/// As Go's decoder, which takes the long s and the Kelvin sign for ASCII letters. No known name is long enough to be truncated.
fn fold_case(name: Cow<'_, str>) -> Cow<'_, str> {
    if name.len() <= 64 && name.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return name;
    }
    name.chars().take(64).collect::<String>().to_uppercase().to_lowercase().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(text: &str) -> Vec<Kind> {
        find(text.as_bytes()).unwrap().iter().map(|it| it.kind).collect()
    }

    #[test]
    fn no_spelling_hides_a_reference() {
        for text in [
            r#"{"previous_re\u017fponse_ID" : "a"}"#,
            r#"{"input":[{"id":"a"}],"input":[]}"#,
            r#"{"body":{"input":[{"id":"a","type":"item_reference"}]}}"#,
            r#"{"a":"\\","tools":[{"container":{"file_ids":["a"]}}]}"#,
            r#"{"prompt":{"variables":{"metadata":{"file_id":"a"}}}}"#,
            ": {\"\n\ndata: {\"file_id\":\"a\"}\n\n",
        ] {
            assert_eq!(kinds(text), [Kind::Object], "{text}");
        }
    }

    #[test]
    fn user_data_has_no_references() {
        for text in [
            r#"{"content":[{"type":"tool_use","id":"a","input":{"file_id":"a"}}]}"#,
            r#"{"metadata":{"file_id":"a"},"input":"{\"file_id\":\"a\"}"}"#,
            r#"{"parts":[{"functionResponse":{"response":{"container":"a"}}}]}"#,
        ] {
            assert!(kinds(text).is_empty(), "{text}");
        }
    }
}
