//! `traefik-modsecurity-plugin`: a server with the user's rules gets a copy of each request, and can reject it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::StatusCode;
use http_body::Body as _;
use pontoon_bans::{Jail, Rule};
use pontoon_config::secret::Mark;
use pontoon_config::value;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_middleware::{BuildError, Middleware, Next, Shared, because, status_response};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::endpoint::{self, Endpoint};
use crate::{Adapter, Context, body, respond};

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Options {
    #[schemars(transform = Mark::Url)]
    mod_security_url: String,
    #[default(2000)]
    timeout_millis: u32,
    #[default(10 << 20)]
    max_body_size: usize,
    jail_enabled: bool,
    #[default(25)]
    bad_requests_threshold_count: u16,
    #[default(600)]
    bad_requests_threshold_period_secs: u32,
    #[default(600)]
    jail_time_duration_secs: u32,
}

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: Options = context.options(&[])?;
    let timeout = Duration::from_millis(if options.timeout_millis == 0 {
        2000
    } else {
        options.timeout_millis.into()
    });
    let [window, duration] =
        [options.bad_requests_threshold_period_secs, options.jail_time_duration_secs]
            .map(|it| value::Duration::from_secs(it.into()));
    let rule = options.jail_enabled.then(|| {
        Rule::new(context.core.name, options.bad_requests_threshold_count, window, duration)
    });
    Ok(Arc::new(ModSecurity {
        name: context.core.name.to_owned(),
        server: Endpoint::new("modSecurityUrl", &options.mod_security_url, timeout)?,
        body_bytes_max: options.max_body_size,
        jail: rule.transpose()?.map(|rule| Jail::new(&context.adapters.bans, rule)),
    }))
}

struct ModSecurity {
    name: String,
    server: Endpoint,
    body_bytes_max: usize,
    jail: Option<Jail>,
}

#[async_trait]
impl Middleware for ModSecurity {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let client = request.exchange().client();
        if self.jail.as_ref().is_some_and(|jail| jail.is_banned(client)) {
            return Ok(because(
                "the client is banned",
                status_response(StatusCode::TOO_MANY_REQUESTS),
            ));
        }
        let too_large = || {
            Ok(because(
                "the body exceeds `maxBodySize`",
                status_response(StatusCode::PAYLOAD_TOO_LARGE),
            ))
        };
        if request.parts_mut().1.size_hint().lower() > self.body_bytes_max as u64 {
            return too_large();
        }
        let body = body::beginning(&mut request, self.body_bytes_max).await?;
        if body.is_cut {
            return too_large();
        }
        let (method, target) =
            (request.method().clone(), self.server.below(request.written_target()));
        let headers = endpoint::for_inspection(request.headers(), true);
        match self.server.send(method, &target, headers, body.bytes).await {
            Ok(answer) if answer.status().as_u16() < 400 => next.run(request).await,
            Ok(answer) => {
                if let Some(jail) =
                    self.jail.as_ref().filter(|_| answer.status() == StatusCode::FORBIDDEN)
                {
                    jail.fail(client);
                }
                Ok(because("ModSecurity has rejected the request", answer.map(Into::into)))
            }
            Err(error) => {
                Ok(respond::outage(&self.name, &error, status_response(StatusCode::BAD_GATEWAY)))
            }
        }
    }
}
