//! Properties of this crate's private parsers, for `tests/properties`. Each panics where it fails.

use ::http::{HeaderMap, header::CONTENT_TYPE};
use bytes::Bytes;
use pontoon_ai_formats::json::{Error, Members};
use pontoon_ai_formats::references;

use crate::form::Form;
use crate::middleware::mcp::message::{self, ReadPaths};
use crate::objects::id::Sealed;

/// A rewritten upload names the gateway's model and no other. The boundary is `b`.
pub fn form(bytes: &[u8]) {
    let parse = |media_type: &str, body| {
        let value = media_type.parse().expect("a media type is ASCII");
        Form::parse(&HeaderMap::from_iter([(CONTENT_TYPE, value)]), body)
    };
    for model in ["", "chosen"] {
        let Ok(form) = parse("multipart/form-data; boundary=b", Bytes::copy_from_slice(bytes))
        else {
            return;
        };
        let (media_type, body) = form.write(model);
        assert_eq!(parse(&media_type, body).expect("it is a form").model(), model);
    }
}

/// Replacing the ids in JSON leaves JSON with ids at the same places, and no invented id opens.
pub fn object_ids(bytes: &[u8]) {
    let Ok(found) = references::find(bytes) else { return };
    assert!(
        found.iter().filter_map(|it| Sealed::parse(&it.id)).all(|it| it.open([1; 16]).is_none())
    );
    let replaced = references::replace(
        bytes,
        found.iter().map(|it| (it.range.clone(), format!("{}\"", it.id))),
    );
    if Members::parse(bytes).is_ok() {
        assert!(Members::parse(&replaced).is_ok());
        assert_eq!(references::find(&replaced).map(|again| again.len()), Ok(found.len()));
    }
}

/// An accepted MCP message has no member twice, so policies and servers read the same one.
pub fn mcp(bytes: &[u8]) {
    let Ok(messages) = message::parse(bytes) else { return };
    if ReadPaths::new(["mcp.params.arguments.path"].into_iter()).check(bytes, &messages).is_err() {
        return;
    }
    let params = Members::parse(bytes).ok().and_then(|members| members.raw("params"));
    for object in [bytes, params.unwrap_or_default().as_bytes()] {
        assert!(!matches!(Members::parse(object), Err(Error::Twice(_))));
    }
}
