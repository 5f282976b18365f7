//! Uploads to a model, as `multipart/form-data`.
//!
//! A form is always rewritten, so that the provider cannot find another `model` in it than keys and budgets have seen.

use std::convert::Infallible;

use ::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use ::http::{HeaderMap, HeaderValue, Method};
use bytes::Bytes;
use futures_util::FutureExt as _;
use pontoon_ai_formats::Failure;
use pontoon_ai_formats::references::{self, Kind, Reference};
use pontoon_http::Request;

use crate::{body, passed};

const FIELDS_MAX: usize = 256;
const ID_BYTES_MAX: usize = 512;

#[derive(Clone)]
struct Field {
    name: String,
    file_name: Option<String>,
    media_type: Option<HeaderValue>,
    content: Bytes,
}

impl Field {
    fn is_file(&self) -> bool {
        self.name.trim().eq_ignore_ascii_case("file")
    }
}

pub(crate) struct Form(Vec<Field>);

pub(crate) fn is_form(headers: &HeaderMap) -> bool {
    let start =
        headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().get(.."multipart/".len()));
    start.is_some_and(|start| start.eq_ignore_ascii_case(b"multipart/"))
}

pub(crate) fn is_upload(request: &Request) -> bool {
    request.method() == Method::POST
        && is_form(request.headers())
        && passed::model_endpoint(&body::path(request)).is_some()
}

fn invalid(problem: impl std::fmt::Display) -> Failure {
    Failure::invalid(format!("the form is invalid: {problem}"))
}

/// A parameter of `Content-Disposition`, escaped as browsers do.
fn quoted(text: &str) -> String {
    text.replace('"', "%22").replace('\\', "%5C").replace('\r', "%0D").replace('\n', "%0A")
}

impl Form {
    pub(crate) fn parse(headers: &HeaderMap, body: Bytes) -> Result<Self, Failure> {
        let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let boundary = multer::parse_boundary(media_type.unwrap_or_default()).map_err(invalid)?;
        let mut parts = multer::Multipart::new(
            futures_util::stream::iter([Ok::<_, Infallible>(body)]),
            boundary,
        );
        let read = async {
            let mut fields = Vec::new();
            while let Some(part) = parts.next_field().await.map_err(invalid)? {
                if fields.len() == FIELDS_MAX {
                    return Err(invalid(format!("it has more than {FIELDS_MAX} fields")));
                }
                fields.push(Field {
                    name: part.name().ok_or_else(|| invalid("a field has no name"))?.to_owned(),
                    file_name: part.file_name().map(str::to_owned),
                    media_type: part.headers().get(CONTENT_TYPE).cloned(),
                    content: part.bytes().await.map_err(invalid)?,
                });
            }
            Ok(Self(fields))
        };
        // The whole body is there, so nothing waits.
        read.now_or_never().unwrap_or_else(|| Err(invalid("it is incomplete")))
    }

    /// The names and contents of the fields that are text.
    pub(crate) fn texts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .filter_map(|it| Some((it.name.as_str(), std::str::from_utf8(&it.content).ok()?)))
    }

    /// The content of an upload to `/files`.
    pub(crate) fn file(&self) -> Result<Bytes, Failure> {
        let mut files = self.0.iter().filter(|field| field.is_file());
        match (files.next(), files.next()) {
            (Some(file), None) => Ok(file.content.clone()),
            _ => Err(invalid("it needs exactly one `file`")),
        }
    }

    pub(crate) fn with_file(&self, content: &Bytes) -> Self {
        let mut fields = self.0.clone();
        if let Some(file) = fields.iter_mut().find(|field| field.is_file()) {
            file.content = content.clone();
        }
        Self(fields)
    }

    pub(crate) fn is_for_batch(&self) -> bool {
        let mut others = self.0.iter().filter(|field| !field.is_file());
        others.any(|field| field.content.trim_ascii().eq_ignore_ascii_case(b"batch"))
    }

    /// The ids in fields such as `mask[file_id]`, with their places in the `body` that this form was parsed from.
    pub(crate) fn references(&self, body: &[u8]) -> Result<Vec<Reference<'_>>, Failure> {
        let (mut found, mut end) = (Vec::new(), 0);
        for field in self.0.iter().filter(|field| !field.content.is_empty()) {
            let name = field.name.trim().to_ascii_lowercase();
            let mut path =
                name.rsplit(['[', ']', '.']).filter(|it| it.contains(char::is_alphabetic));
            let member = path.next().unwrap_or_default();
            if references::classify(path.next().unwrap_or_default(), member).is_none() {
                continue;
            }
            let (id, rest) = (&*field.content, body.get(end..).unwrap_or_default());
            let is_field = |window: &[u8]| window.strip_prefix(b"\r\n\r\n") == Some(id);
            let offset =
                (id.len() <= ID_BYTES_MAX).then(|| rest.windows(id.len() + 4).position(is_field));
            let start = end + 4 + offset.flatten().ok_or_else(|| invalid("an id is too long"))?;
            end = start + id.len();
            found.push(Reference {
                kind: Kind::Object,
                id: String::from_utf8_lossy(id),
                range: start..end,
            });
        }
        Ok(found)
    }

    /// Empty if the form names none.
    pub(crate) fn model(&self) -> String {
        let field = self.0.iter().find(|field| field.name == "model");
        field.map_or_default(|field| String::from_utf8_lossy(&field.content).into_owned())
    }

    /// The media type and the body of this form for `model`.
    pub(crate) fn write(mut self, model: &str) -> (String, Bytes) {
        self.0.retain(|field| !field.name.trim().eq_ignore_ascii_case("model"));
        if !model.is_empty() {
            let content = model.to_owned().into();
            self.0.insert(
                0,
                Field { name: "model".to_owned(), file_name: None, media_type: None, content },
            );
        }
        let (boundary, mut out) = (format!("{:032x}", rand::random::<u128>()), Vec::new());
        for Field { name, file_name, media_type, content } in &self.0 {
            let file = file_name.as_ref().map(|name| format!("; filename=\"{}\"", quoted(name)));
            let head = format!(
                "--{boundary}\r\n{CONTENT_DISPOSITION}: form-data; name=\"{}\"{}\r\n",
                quoted(name),
                file.unwrap_or_default()
            );
            out.extend_from_slice(head.as_bytes());
            if let Some(media_type) = media_type {
                out.extend([b"content-type: ", media_type.as_bytes(), b"\r\n"].concat());
            }
            for piece in [b"\r\n", &**content, b"\r\n"] {
                out.extend_from_slice(piece);
            }
        }
        out.extend_from_slice(format!("--{boundary}--\r\n").as_bytes());
        (format!("multipart/form-data; boundary={boundary}"), out.into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(media_type: &str, body: impl Into<Bytes>) -> Result<Form, Failure> {
        Form::parse(
            &HeaderMap::from_iter([(CONTENT_TYPE, media_type.parse().unwrap())]),
            body.into(),
        )
    }

    fn part(name: &str, content: &[u8]) -> Vec<u8> {
        [
            format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n").as_bytes(),
            content,
            b"\r\n",
        ]
        .concat()
    }

    #[test]
    fn a_second_model_does_not_reach_the_provider() {
        let body = [
            part("model", b"small"),
            part("Model", b"large"),
            part("model", b"large"),
            b"--b--".to_vec(),
        ];
        let form = parse("multipart/form-data; boundary=b", body.concat()).unwrap();
        assert_eq!(form.model(), "small");
        assert!(!String::from_utf8_lossy(&form.write("small").1).contains("large"));
    }

    proptest! {
        #[test]
        fn a_file_keeps_its_bytes_and_a_truncated_form_is_rejected(content in prop::collection::vec(any::<u8>(), 0..300), cut in 1_usize..40) {
            let body = [part("file", &content), b"--b--".to_vec()].concat();
            let truncated = body[..body.len() - cut].to_vec();
            prop_assert!(parse("multipart/form-data; boundary=b", truncated).is_err());
            let (media_type, written) = parse("multipart/form-data; boundary=b", body).unwrap().write("m");
            let again = parse(&media_type, written).unwrap();
            prop_assert_eq!((again.model(), again.0[1].content.to_vec()), ("m".to_owned(), content));
        }
    }
}
