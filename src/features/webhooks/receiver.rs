//! Posts a message. Any part of a webhook's URL may be its secret, so no error contains one.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use pontoon_base::waits;
use pontoon_config::encoding::read_text;
use pontoon_settings::Webhook;
use pontoon_upstream::outbound::Client;
use pontoon_upstream::{BuildError, FetchError};

use crate::message::Message;

const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_AFTER_MAX: Duration = Duration::from_mins(5);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("set either `url` or `urlFile`")]
    Source,
    #[error("cannot read `urlFile`: {0}")]
    File(#[source] std::io::Error),
    #[error("the URL is invalid: it must begin with http:// or https://, and contain no spaces")]
    Url,
    #[error("`headers` has an invalid name or value")]
    Header,
    #[error("tls: {0}")]
    Tls(String),
    #[error("the request has failed: {0}")]
    Request(String),
    #[error("the receiver has responded with {status}")]
    Status { status: StatusCode, retry_after: Duration },
}

impl Error {
    pub(crate) fn is_in_options(&self) -> bool {
        !matches!(self, Self::Request(_) | Self::Status { .. })
    }

    /// Whether the receiver objects to the message itself, so that repeating it cannot help.
    pub(crate) fn is_in_message(&self) -> bool {
        matches!(self, Self::Status { status, .. } if matches!(status.as_u16(), 400 | 413 | 422))
    }

    pub(crate) fn retry_after(&self) -> Duration {
        if let Self::Status { retry_after, .. } = self { *retry_after } else { Duration::ZERO }
    }
}

pub(crate) struct Receiver {
    client: Client,
    host: String,
    headers: HeaderMap,
}

impl Receiver {
    /// Reads files, so it blocks.
    pub(crate) fn new(options: &Webhook) -> Result<Self, Error> {
        let url = match (options.url.expose(), options.url_file.as_str()) {
            ("", "") => return Err(Error::Source),
            (url, "") => url.to_owned(),
            ("", path) => read_text(path).map_err(Error::File)?,
            _ => return Err(Error::Source),
        };
        let uri = url
            .trim()
            .parse::<Uri>()
            .ok()
            .filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
        let host = uri.as_ref().and_then(Uri::host).ok_or(Error::Url)?.to_owned();
        let client = Client::with_tls(url.trim(), options.tls.as_ref(), 1).map_err(|error| {
            if let BuildError::Tls(reason) = error { Error::Tls(reason) } else { Error::Url }
        })?;
        let mut headers = HeaderMap::new();
        for (name, value) in &options.headers {
            let pair = HeaderName::try_from(name)
                .ok()
                .zip(HeaderValue::try_from(value.expose().trim()).ok());
            let (name, mut value) = pair.ok_or(Error::Header)?;
            value.set_sensitive(true);
            headers.insert(name, value);
        }
        Ok(Self { client, host, headers })
    }

    pub(crate) async fn load(options: &Webhook) -> Result<Self, Error> {
        let options = options.clone();
        tokio::task::spawn_blocking(move || Self::new(&options))
            .await
            .map_err(|error| Error::Request(error.to_string()))?
    }
}

/// Does not follow redirects, which would turn the request into a GET or take its headers elsewhere.
pub(crate) async fn send(options: &Webhook, message: &Message) -> Result<(), Error> {
    let Receiver { client, host, headers: configured } = Receiver::load(options).await?;
    let (mut headers, body) = message.render(options.format);
    headers.extend(configured);
    let request = client.request(Method::POST, headers, body.into());
    let response = client.open(request, waits::capped(TIMEOUT)).await.map_err(|error| {
        let reason = match error {
            FetchError::Connect { reason, .. } => reason.to_string(),
            FetchError::Local { reason, .. } | FetchError::Broken { reason, .. } => reason,
            other => other.to_string(),
        };
        Error::Request(reason.replace(&host, "HOST").replace(&host.to_ascii_lowercase(), "HOST"))
    })?;
    if response.status().is_success() {
        return Ok(());
    }
    let seconds =
        response.headers().get(header::RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
    Err(Error::Status {
        status: response.status(),
        retry_after: Duration::from_secs(seconds.unwrap_or(0)).min(RETRY_AFTER_MAX),
    })
}
