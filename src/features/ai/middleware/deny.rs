//! `onDenyResponse` and `clientRequestFormat`: how guards and budgets say no.

use pontoon_ai_formats::{Answer, Call, Failure, Format, Stop};
use pontoon_base::clock;
use pontoon_http::{Request, Response};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::body;
use crate::meter::{Served, Withheld};

#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum ClientFormat {
    #[default]
    Custom,
    Ccr,
    #[serde(rename = "responsesAPI")]
    Responses,
    #[serde(rename = "messagesAPI")]
    Messages,
}

impl ClientFormat {
    /// The option counts where the path does not tell.
    pub(super) fn of(self, request: &Request) -> Format {
        match (body::format(request), self) {
            (Format::Custom, Self::Ccr) => Format::Chat,
            (Format::Custom, Self::Responses) => Format::Responses,
            (Format::Custom, Self::Messages) => Format::Messages,
            (format, _) => format,
        }
    }
}

#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Deny {
    /// Response status. With 200, `message` is returned as the model's output.
    status_code: Option<u16>,
    /// Text of the response.
    message: Option<String>,
}

impl Deny {
    pub(super) fn checked(self) -> Result<Self, String> {
        match self.status_code {
            None | Some(200 | 400..600) => Ok(self),
            Some(_) => {
                Err("`onDenyResponse.statusCode` must be 200, or from 400 to 599".to_owned())
            }
        }
    }

    pub(super) fn reword(&self, failure: Failure) -> Failure {
        Failure {
            status: self.status_code.unwrap_or(failure.status),
            message: self.message.clone().unwrap_or(failure.message),
            code: failure.code,
        }
    }

    /// With 200 the message comes as a model's answer, which chat programs show.
    pub(super) fn answer(&self, failure: Failure, call: &Call) -> Response {
        let failure = self.reword(failure);
        if failure.status != 200 || matches!(call.format, Format::Custom | Format::Embeddings) {
            return body::refusal(call.format, failure);
        }
        let said = Answer::saying(&failure.message, Stop::Refusal, call)
            .write(call, clock::coarse_seconds());
        let mut response = body::answer(if call.streams { body::EVENTS } else { body::JSON }, said);
        response.extensions_mut().insert(Served::Free);
        response
    }

    /// For an answer that a model has given, and that budgets in front of the guard still have to count.
    pub(super) fn withhold(
        &self,
        failure: Failure,
        call: &Call,
        answer: &Response,
        whole: &bytes::Bytes,
    ) -> Response {
        let mut response = self.answer(failure, call);
        let withheld = answer.extensions().get::<Withheld>().cloned().or_else(|| {
            let is_free = matches!(answer.extensions().get(), Some(Served::Free));
            (!is_free).then(|| Withheld(Answer::progress(whole, call)))
        });
        response.extensions_mut().insert(Served::Free);
        if let Some(withheld) = withheld {
            response.extensions_mut().insert(withheld);
        }
        response
    }
}
