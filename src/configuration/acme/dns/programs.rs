//! Providers that are the operator's own: `exec` runs a program, `httpreq` calls a server.
//!
//! lego: External program, HTTP request. Same variables, arguments and bodies.

use std::process::Stdio;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dns_update::http::{HttpClient, HttpClientBuilder};
use serde_json::json;
use tokio::process::Command;

use super::variables::{Secrets, Variables};
use super::{Records, Txt};

/// `EXEC_MODE` and `HTTPREQ_MODE`: whoever is asked makes name and value of the record himself.
const RAW: &str = "RAW";

/// `exec`.
pub(super) struct Program {
    path: String,
    raw: bool,
}

impl Program {
    pub(super) fn new(variables: &Variables) -> Self {
        let raw = variables.optional("EXEC_MODE").as_deref() == Some(RAW);
        Self { path: variables.need("EXEC_PATH"), raw }
    }

    /// Its errors go where ours go; what it prints else is dropped.
    async fn run(&self, action: &str, txt: &Txt<'_>) -> Result<(), String> {
        let mut command = Command::new(&self.path);
        command.arg(action).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
        let challenge = txt.challenge;
        if self.raw {
            command.args(["--", &challenge.name]);
            command.args([&challenge.token, &challenge.key_authorization]);
        } else {
            command.args([&txt.name, &txt.value]);
        }
        let status = command.status().await;
        let status = status.map_err(|error| format!("running `{}`: {error}", self.path))?;
        if status.success() { Ok(()) } else { Err(format!("`{}`: {status}", self.path)) }
    }
}

#[async_trait]
impl Records for Program {
    async fn add(&self, txt: &Txt<'_>) -> Result<(), String> {
        self.run("present", txt).await
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String> {
        self.run("cleanup", txt).await
    }
}

/// `httpreq`.
pub(super) struct Server {
    client: HttpClient,
    endpoint: String,
    raw: bool,
    secrets: Secrets,
}

impl Server {
    pub(super) fn new(variables: &Variables, timeout: Duration) -> Self {
        let endpoint = variables.need("HTTPREQ_ENDPOINT").trim_end_matches('/').to_owned();
        let user = variables.optional("HTTPREQ_USERNAME");
        let password = variables.optional("HTTPREQ_PASSWORD");
        let mut client = HttpClientBuilder::new().with_timeout(Some(timeout));
        if let (Some(user), Some(password)) = (user, password) {
            let credentials = BASE64_STANDARD.encode(format!("{user}:{password}"));
            client = client.with_header("authorization", format!("Basic {credentials}"));
        }
        let raw = variables.optional("HTTPREQ_MODE").as_deref() == Some(RAW);
        Self { client: client.build(), endpoint, raw, secrets: variables.secrets() }
    }

    async fn call(&self, action: &str, txt: &Txt<'_>) -> Result<(), String> {
        let challenge = txt.challenge;
        let body = if self.raw {
            json!({
                "domain": challenge.name,
                "token": challenge.token,
                "keyAuth": challenge.key_authorization,
            })
        } else {
            json!({"fqdn": txt.name, "value": txt.value})
        };
        let request = self.client.post(format!("{}/{action}", self.endpoint));
        let answer = request.with_raw_body(body.to_string()).send_raw().await;
        answer.map(drop).map_err(|error| self.secrets.hide(&error.to_string()))
    }
}

#[async_trait]
impl Records for Server {
    async fn add(&self, txt: &Txt<'_>) -> Result<(), String> {
        self.call("present", txt).await
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String> {
        self.call("cleanup", txt).await
    }
}
