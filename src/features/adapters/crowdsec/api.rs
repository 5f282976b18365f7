//! The client of the Local API, and of the Central API in the mode `alone`.

use std::net::IpAddr;
use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use pontoon_base::{clock, hex};
use pontoon_config::value;
use pontoon_middleware::BuildError;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::options::{Mode, Options, url};
use crate::endpoint::{Answer, Endpoint, Error};
use crate::{Context, respond};

/// `cscli bouncers list` shows its two parts as type and version.
pub(super) const AGENT: HeaderValue =
    HeaderValue::from_static(concat!("Crowdsec-Bouncer-Pontoon/", env!("CARGO_PKG_VERSION")));
/// About a million decisions.
const STREAM_BYTES_MAX: usize = 256 << 20;

/// The stricter one is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Remedy {
    Captcha,
    Ban,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Decision {
    pub(super) id: u64,
    r#type: String,
    scope: String,
    pub(super) value: String,
    duration: String,
    pub(super) scenario: String,
    simulated: bool,
}

impl Decision {
    /// A type that is not known here is a ban.
    pub(super) fn remedy(&self) -> Remedy {
        if self.r#type.eq_ignore_ascii_case("captcha") { Remedy::Captcha } else { Remedy::Ban }
    }

    /// `None` if it has ended, or is not to be enforced for an address.
    pub(super) fn time_left(&self) -> Option<Duration> {
        let applies = !self.simulated
            && ["ip", "range", ""].iter().any(|scope| scope.eq_ignore_ascii_case(&self.scope));
        self.duration.parse::<value::Duration>().ok().filter(|_| applies)?.positive()
    }
}

#[derive(Deserialize)]
pub(super) struct Changes {
    pub(super) new: Option<Vec<Decision>>,
    pub(super) deleted: Option<Vec<Decision>>,
}

pub(super) struct Api {
    /// Equal on all peers for one server and credential.
    pub(super) id: String,
    /// Equal on all peers even if their credential files differ in content. Without such files it is `id`.
    pub(super) shared_id: String,
    server: Endpoint,
    /// With the key, or the token of the last login.
    headers: Mutex<HeaderMap>,
    /// For the Central API.
    login: Option<Value>,
}

fn digest(identity: &Value) -> String {
    format!("{:.16}", hex::lower(&Sha256::digest(identity.to_string())))
}

/// The server and the paths of the credentials, if any of them is in a file.
fn identity_by_files(options: &Options) -> Option<Value> {
    let (server, files) = if options.crowdsec_mode == Mode::Alone {
        (
            json!([
                options.crowdsec_capi_url,
                options.crowdsec_capi_scenarios,
                options.crowdsec_capi_machine_id
            ]),
            [&options.crowdsec_capi_machine_id_file, &options.crowdsec_capi_password_file],
        )
    } else {
        (
            json!([
                options.crowdsec_lapi_scheme,
                options.crowdsec_lapi_host,
                options.crowdsec_lapi_path,
                options.crowdsec_lapi_key
            ]),
            [&options.crowdsec_lapi_key_file, &options.crowdsec_lapi_tls_certificate_bouncer_file],
        )
    };
    files.iter().any(|path| !path.is_empty()).then(|| json!([server, files]))
}

impl Api {
    pub(super) fn new(context: &Context<'_>, options: &Options) -> Result<Self, BuildError> {
        let mut headers = HeaderMap::from_iter([(USER_AGENT, AGENT)]);
        let (mut server, identity, login) = if options.crowdsec_mode == Mode::Alone {
            let machine = context.text_or_file(
                "crowdsecCapiMachineIdFile",
                &options.crowdsec_capi_machine_id,
                &options.crowdsec_capi_machine_id_file,
            )?;
            let password = context.text_or_file(
                "crowdsecCapiPasswordFile",
                options.crowdsec_capi_password.expose(),
                &options.crowdsec_capi_password_file,
            )?;
            if machine.is_empty() || password.is_empty() {
                return Err(BuildError::Other(
                    "the mode `alone` needs `crowdsecCapiMachineId` and `crowdsecCapiPassword`"
                        .to_owned(),
                ));
            }
            let login = json!({"machine_id": machine, "password": password, "scenarios": options.crowdsec_capi_scenarios});
            (
                Endpoint::new("crowdsecCapiUrl", &options.crowdsec_capi_url, options.timeout())?,
                json!([options.crowdsec_capi_url, login]),
                Some(login),
            )
        } else {
            let (key, tls) = (options.lapi_key(context)?, options.lapi_tls(context)?);
            if key.is_empty() && tls.cert.is_empty() {
                return Err(BuildError::option(
                    "crowdsecLapiKey",
                    "is required: `cscli bouncers add NAME` prints one",
                ));
            }
            if let Some(key) = respond::header_value(&key).filter(|key| !key.is_empty()) {
                headers.insert("x-api-key", key);
            }
            let url = url(
                &options.crowdsec_lapi_scheme,
                &options.crowdsec_lapi_host,
                &options.crowdsec_lapi_path,
            );
            (
                Endpoint::with_tls("crowdsecLapiHost", &url, options.timeout(), &tls)?,
                json!([url, key, tls.cert.as_str()]),
                None,
            )
        };
        server.body_bytes_max = STREAM_BYTES_MAX;
        Ok(Self {
            id: digest(&identity),
            shared_id: digest(&identity_by_files(options).unwrap_or(identity)),
            server,
            headers: Mutex::new(headers),
            login,
        })
    }

    pub(super) fn is_central(&self) -> bool {
        self.login.is_some()
    }

    async fn get(&self, path: &str) -> Result<Answer, Error> {
        let headers = self.headers.lock().clone();
        self.server.get(&self.server.below(path), headers).await
    }

    async fn post(&self, path: &str, body: &Value) -> Result<Answer, Error> {
        let mut headers = self.headers.lock().clone();
        headers.insert(CONTENT_TYPE, respond::JSON);
        headers.remove(AUTHORIZATION);
        self.server
            .send(Method::POST, &self.server.below(path), headers, body.to_string().into())
            .await
    }

    /// The strictest decision against a client, and how long it lasts.
    pub(super) async fn decision(
        &self,
        client: IpAddr,
    ) -> Result<Option<(Remedy, Duration)>, Error> {
        let all: Option<Vec<Decision>> =
            self.server.json(&self.get(&format!("/v1/decisions?ip={client}")).await?)?;
        Ok(all
            .iter()
            .flatten()
            .filter(|it| !it.simulated)
            .map(|it| (it.remedy(), it.time_left().unwrap_or_default()))
            .max())
    }

    /// The changes since the last call, or all decisions. Decode the response with [`Self::changes`].
    pub(super) async fn stream(&self, wants_all: bool) -> Result<Answer, Error> {
        let Some(login) = &self.login else {
            return self.get(&format!("/v1/decisions/stream?startup={wants_all}")).await;
        };
        let path = format!("/v2/decisions/stream?startup={wants_all}");
        if self.headers.lock().contains_key(AUTHORIZATION) {
            let answer = self.get(&path).await?;
            if answer.status() != StatusCode::UNAUTHORIZED {
                return Ok(answer);
            }
        }
        let session: Value = self.server.json(&self.post("/v2/watchers/login", login).await?)?;
        let token = session.get("token").and_then(Value::as_str).and_then(respond::header_value);
        self.headers.lock().insert(
            AUTHORIZATION,
            token.ok_or_else(|| self.server.invalid("the login has returned no token"))?,
        );
        self.get(&path).await
    }

    /// It may take long.
    pub(super) fn changes(&self, answer: &Answer) -> Result<Changes, Error> {
        let changes: Changes = self.server.json(answer)?;
        if changes.new.is_none() && changes.deleted.is_none() {
            // An error page that is taken for an empty list would lift all bans.
            let members: serde_json::Map<String, Value> = self.server.json(answer)?;
            if !(members.is_empty()
                || members.contains_key("new")
                || members.contains_key("deleted"))
            {
                return Err(self.server.invalid("the response is not a list of decisions"));
            }
        }
        Ok(changes)
    }

    /// Whether the server can be used from here. A `GET` may advance the key's position in the stream, so it is sent only if
    /// the next poll fetches all decisions anyway.
    pub(super) async fn probe(&self, is_stream_broken: bool) -> bool {
        if self.is_central() {
            // Logins are rate limited, so this checks only that the server responds.
            return self.get("/").await.is_ok_and(|answer| !answer.status().is_server_error());
        }
        if is_stream_broken {
            return self.decision(std::net::Ipv4Addr::LOCALHOST.into()).await.is_ok();
        }
        let (target, headers) =
            (self.server.below("/v1/decisions?ip=127.0.0.1"), self.headers.lock().clone());
        let answer = self.server.send(Method::HEAD, &target, headers, bytes::Bytes::new()).await;
        answer.is_ok_and(|answer| answer.status().is_success())
    }

    /// Reports the requests that this peer has stopped, for `cscli metrics`.
    pub(super) async fn report(&self, dropped: u64, window: Duration) -> Result<(), Error> {
        let now = clock::now().as_secs();
        let item = json!({"name": "dropped", "value": dropped, "unit": "request", "labels": {"type": "traefik_plugin"}});
        let component = json!({
            "type": "bouncer",
            "name": "pontoon",
            "version": env!("CARGO_PKG_VERSION"),
            "os": {"name": std::env::consts::OS, "version": "unknown"},
            "feature_flags": [],
            "utc_startup_timestamp": now.saturating_sub(window.as_secs()),
            "metrics": [{"items": [item], "meta": {"window_size_seconds": window.as_secs(), "utc_now_timestamp": now}}],
        });
        let answer =
            self.post("/v1/usage-metrics", &json!({"remediation_components": [component]})).await?;
        if answer.status().is_success() { Ok(()) } else { Err(self.server.failed(&answer)) }
    }
}
