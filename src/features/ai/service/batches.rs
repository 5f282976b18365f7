//! Holds the requests inside a batch to the rules for single requests: the key's models, and its objects.

use ::http::Method;
use pontoon_ai_formats::json::{self, Members};
use pontoon_ai_formats::{Failure, Format, references};
use serde_json::value::RawValue;

use super::objects::Operation;
use super::target::Target;
use crate::model_list::ModelList;
use crate::objects::Access;
use crate::{body, passed};

/// Checks each of `requests`, which has its body in `params` (Anthropic) or `body` (`OpenAI`).
fn check_requests<'a>(
    requests: impl Iterator<Item = &'a [u8]>,
    models: Option<&ModelList>,
) -> Result<(), Failure> {
    let check = |request: &[u8]| -> Result<(), Failure> {
        let members = Members::parse(request)?;
        let Some(models) = models else { return Ok(()) };
        let is_ascii = members.iter().all(|(name, _)| name.is_ascii());
        match (members.raw("params"), members.raw("body")) {
            (Some(body), None) | (None, Some(body)) if is_ascii => {
                models.check_body(body.as_bytes())
            }
            _ => Err(Failure::invalid("it needs either `body` or `params`")),
        }
    };
    for (number, request) in (1_usize..).zip(requests).filter(|(_, it)| !it.trim_ascii().is_empty())
    {
        check(request).map_err(|failure| Failure {
            message: format!("request {number} of the batch: {}", failure.message),
            ..failure
        })?;
    }
    Ok(())
}

fn check_lines(file: &[u8], models: Option<&ModelList>) -> Result<(), Failure> {
    check_requests(file.split(|byte| *byte == b'\n'), models)
}

pub(super) fn check_upload(
    file: &[u8],
    models: Option<&ModelList>,
    access: &mut Access,
    is_strict: bool,
) -> Result<(), Failure> {
    if is_strict || models.is_some() {
        check_lines(file, models)?;
    }
    match references::find(file) {
        Ok(found) => access.check(found, true),
        Err(failure) if is_strict => Err(failure),
        // It is the provider's to reject, and its sealed ids name nothing there.
        Err(_) => Ok(()),
    }
}

/// The models that the request to create a batch names itself.
pub(super) fn check_inline(batch: &Members<'_>, models: Option<&ModelList>) -> Result<(), Failure> {
    let Some(models) = models else { return Ok(()) };
    if batch.raw("model").is_some() || batch.iter().any(|(name, _)| !name.is_ascii()) {
        let message = "a key with a list of models must name the model in each request of a batch, and only there";
        return Err(Failure::new(403, "model_not_allowed", message));
    }
    let requests: Vec<&RawValue> =
        serde_json::from_str(batch.raw("requests").unwrap_or("[]")).map_err(json::Error::from)?;
    check_requests(requests.iter().map(|it| it.get().as_bytes()), Some(models))
}

/// Reads a batch's file back: a teammate with other models may have uploaded it, or the key may have changed since.
pub(super) async fn check_input_file(
    operation: &Operation<'_>,
    access: &Access,
    target: &Target,
    batch: &[u8],
) -> Result<(), Failure> {
    if operation.models.is_none() || operation.dialect == Format::Messages {
        return Ok(());
    }
    let file = Members::parse(batch)?.get::<String>("input_file_id");
    let file =
        file.filter(|id| passed::is_id(id) && access.required.is_some()).ok_or_else(|| {
            Failure::new(
                403,
                "batch_not_allowed",
                "a key with a list of models needs an `input_file_id` of its own or of its team",
            )
        })?;
    let outgoing =
        operation.outgoing(target, Method::GET, &format!("/files/{file}/content"), &[])?;
    let mut response = target.fetch(&operation.origin, outgoing, operation.dialect).await?;
    if !response.status().is_success() {
        let message = "the batch's input file cannot be read to check its models";
        return Err(Failure::new(response.status().as_u16(), "batch_not_allowed", message));
    }
    check_lines(&body::of_response(&mut response).await?, operation.models)
}
