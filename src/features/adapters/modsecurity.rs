//! `traefik-modsecurity-plugin`: a server with the user's rules gets a copy of each request, and can reject it.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http_body::Body as _;
use pontoon_async_methods::async_methods;
use pontoon_bans::client::Client;
use pontoon_bans::{Jail, Rule};
use pontoon_config::secret::Mark;
use pontoon_config::value;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_middleware::guard::AddressUse;
use pontoon_middleware::{BuildError, Middleware, Next, Shared, because, status_response};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::endpoint::{self, Endpoint};
use crate::special::OWN_LOG;
use crate::special::Special::{self, Ignored, Protective, Replaced};
use crate::{Adapter, Context, body, respond};

const BODY_BYTES_DEFAULT: usize = 10 << 20;
const BODILESS_DEFAULT: [&str; 6] = ["HEAD", "GET", "DELETE", "OPTIONS", "TRACE", "CONNECT"];

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Options {
    #[schemars(transform = Mark::Url)]
    mod_security_url: String,
    #[default(2000)]
    timeout_millis: u32,
    max_body_size: Option<usize>,
    /// 0 leaves only the limit of `bodies.maxMemory`.
    max_body_size_bytes: Option<usize>,
    ignore_body_for_verbs: Vec<String>,
    ignore_body_for_verbs_deny: bool,
    deny_verbs_with_body: Vec<String>,
    jail_enabled: bool,
    #[default(25)]
    bad_requests_threshold_count: u16,
    #[default(600)]
    bad_requests_threshold_period_secs: u32,
    #[default(600)]
    jail_time_duration_secs: u32,
}

impl Options {
    fn body_bytes_max(&self, context: &Context<'_>) -> usize {
        let bytes =
            self.max_body_size_bytes.map(|bytes| if bytes == 0 { usize::MAX } else { bytes });
        bytes.or(self.max_body_size).unwrap_or_else(|| {
            // One fork has no limit, and another has 8 MiB.
            context.note("bodies over 10 MiB get 413, unless `maxBodySize` is set");
            BODY_BYTES_DEFAULT
        })
    }

    fn bodiless_methods(&self, context: &Context<'_>) -> Vec<String> {
        let mut methods = self.deny_verbs_with_body.clone();
        match (self.ignore_body_for_verbs_deny, self.ignore_body_for_verbs.as_slice()) {
            (true, []) => methods.extend(BODILESS_DEFAULT.map(str::to_owned)),
            (true, listed) => methods.extend_from_slice(listed),
            (false, []) => {}
            (false, _) => {
                context.warn("`ignoreBodyForVerbs` has no effect: every body is inspected");
            }
        }
        methods
    }
}

const SPECIAL: &[Special] = &[
    Replaced(&["logLevel"], OWN_LOG),
    Replaced(&["cache*"], "every request is inspected"),
    Replaced(
        &["expectContinueTimeoutMillis", "maxBodySizeBytesForPool", "maxIdleConnsPerHost"],
        "Pontoon has its own pools of connections and memory",
    ),
    Ignored(&["maxConnsPerHost"], "put an `inFlightReq` middleware in front"),
    Ignored(&["responseHeaderTimeoutMillis"], "use `timeoutMillis`"),
    Ignored(&["unhealthyWaf*"], "requests get 502 while ModSecurity is unreachable"),
    Ignored(&["modSecurityStatusRequestHeader"], "the access log has the reason of a rejection"),
    Protective(&["denyVerbsWithBody", "ignoreBodyForVerbsDeny", "jailEnabled"]),
];

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: Options = context.options(SPECIAL)?;
    let timeout = Duration::from_millis(if options.timeout_millis == 0 {
        2000
    } else {
        options.timeout_millis.into()
    });
    let [window, duration] =
        [options.bad_requests_threshold_period_secs, options.jail_time_duration_secs]
            .map(|it| value::Duration::from_secs(it.into()));
    let rule = options.jail_enabled.then(|| {
        context.uses_address(AddressUse::VerifiedClient);
        Rule::new(context.core.name, options.bad_requests_threshold_count, window, duration)
    });
    Ok(Arc::new(ModSecurity {
        name: context.core.name.to_owned(),
        server: Endpoint::new("modSecurityUrl", &options.mod_security_url, timeout)?,
        body_bytes_max: options.body_bytes_max(context),
        bodiless_methods: options.bodiless_methods(context),
        jail: rule.transpose()?.map(|rule| Jail::new(&context.adapters.bans, rule)),
    }))
}

struct ModSecurity {
    name: String,
    server: Endpoint,
    body_bytes_max: usize,
    bodiless_methods: Vec<String>,
    jail: Option<Jail>,
}

#[async_methods]
impl Middleware for ModSecurity {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let client = Client::at(request.exchange().verified_client(), &request);
        if let Some(jail) = &self.jail {
            jail.report_proxy(request.exchange(), client);
        }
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
        if !body.bytes.is_empty()
            && self
                .bodiless_methods
                .iter()
                .any(|it| it.eq_ignore_ascii_case(request.method().as_str()))
        {
            return Ok(because(
                "the method must have no body",
                status_response(StatusCode::BAD_REQUEST),
            ));
        }
        let (method, target) =
            (request.method().clone(), self.server.below(request.written_target()));
        let headers = endpoint::for_inspection(request.headers(), true);
        match self.server.send(method, &target, headers, body.bytes).await {
            Ok(answer) if answer.status().as_u16() < 400 => {
                if let Some(jail) = &self.jail {
                    jail.succeed(client);
                }
                next.run(request).await
            }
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
