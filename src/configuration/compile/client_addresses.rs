//! Describes, for `pontoon check`, which client address each guard sees on its routes: that of the connection, or one
//! from a PROXY or `X-Forwarded-For` header. This depends on the proxies that each entry point trusts.
//!
//! For example, an allow list behind a load balancer sees only the load balancer's address, unless it is set to read
//! the client's address from a header, and the entry point trusts that load balancer.
//!
//! A *guard* is anything that can reject a request, such as a login, an address list, a limit or TLS options. An
//! [`Effect`] is a fact that a middleware declares about itself when it is built, such as "removes this header" or
//! "responds from a cache".

use std::collections::{BTreeMap, BTreeSet};

use pontoon_http::client_address::Proxies;
use pontoon_middleware::effect::Effect;
use pontoon_middleware::guard::{Access, AddressUse};
use pontoon_middleware::source::{AddressKind, IpStrategy};

use super::advice::{Advice, Severity};
use super::compilation::Compiled;
use super::settings::{EntryPointSettings, Settings};
use super::source::{provider_of, qualify};

/// The maximum number of networks that a message lists, which keeps it short. The rest are only counted.
const LISTED_MAX: usize = 3;

/// The descriptions of middlewares. The key is a middleware's qualified name and a sentence about it, and the value
/// holds the entry points on which that sentence is true.
type Sentences<'a> = BTreeMap<(String, String), BTreeSet<&'a str>>;

impl Compiled {
    /// Returns one sentence for each guard in use, or several if its routes differ.
    pub fn client_addresses(&self, settings: &Settings) -> Vec<Advice> {
        let mut found = self.describe_routes(settings, |name, earlier, entry_point_settings| {
            self.describe_guard(settings, name, earlier, entry_point_settings)
        });

        // A TCP middleware always sees the connection's address.
        let mut sentences = Sentences::new();
        for (name, router) in &self.report.streams.tcp.routers {
            for (entry_point, entry_point_settings) in &settings.entry_points {
                if !router
                    .report
                    .valid_entry_points()
                    .iter()
                    .any(|valid| *valid == entry_point.as_str())
                {
                    continue;
                }
                for middleware in &router.report.options.middlewares {
                    let sentence = format!("sees {}", describe_connection(entry_point_settings));
                    let key = (qualify(middleware, provider_of(name)), sentence);
                    sentences.entry(key).or_default().insert(entry_point);
                }
            }
        }
        found.extend(into_advice("tcp/middlewares", sentences));
        found
    }

    /// Reports middlewares that ignore a header because their entry point trusts no proxy. This concerns Pontoon's
    /// built-in replacements for Traefik plugins: the original plugin accepts the header from anybody, so a user may
    /// not expect the difference.
    pub fn distrusted_headers(&self, settings: &Settings) -> Vec<Advice> {
        self.describe_routes(settings, |name, _, entry_point_settings| {
            if !entry_point_settings.forwarded_headers.trusts_nobody() {
                return None;
            }
            let headers = self.headers_distrusted_by(name)?;
            Some(format!("ignores {headers} from a tunnel or proxy that is not trusted, unlike the original plugin: list its address in the entry point's `forwardedHeaders.trustedIPs`"))
        })
    }

    /// Returns how a built middleware has declared that it uses the client's address.
    pub(super) fn declared_address_use(&self, middleware: &str) -> Option<&AddressUse> {
        self.effects_of(middleware).iter().find_map(|effect| {
            if let Effect::UsesAddress(used) = effect { Some(used) } else { None }
        })
    }

    fn effects_of(&self, middleware: &str) -> &[Effect] {
        self.state.objects.effects.get(middleware).map_or_default(|effects| &**effects)
    }

    /// Lists, for a message, the headers that a middleware accepts only from trusted proxies.
    fn headers_distrusted_by(&self, middleware: &str) -> Option<String> {
        let quoted = |effect: &Effect| {
            if let Effect::DistrustsHeader(name) = effect {
                Some(format!("`{name}`"))
            } else {
                None
            }
        };
        let names: Vec<_> = self.effects_of(middleware).iter().filter_map(quoted).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// If `middleware` is a real-IP plugin, describes the address that it sets. Such a plugin replaces the client's
    /// address for the middlewares after it. Returns `None` for any other middleware.
    fn address_set_by(&self, middleware: &str) -> Option<&String> {
        self.effects_of(middleware).iter().find_map(|effect| {
            if let Effect::NamesClient(text) = effect { Some(text) } else { None }
        })
    }

    /// Collects the sentences that `describe` returns for each HTTP middleware in use. It gets the middleware's name,
    /// the middlewares before it on the route, and the entry point's settings.
    fn describe_routes(
        &self,
        settings: &Settings,
        describe: impl Fn(&str, &[String], &EntryPointSettings) -> Option<String>,
    ) -> Vec<Advice> {
        // A route is an entry point, with the middlewares on one path from a router to a service. Collect the distinct
        // ones, starting from the routers without a parent.
        let mut routes = BTreeSet::new();
        for router in self.state.routers.iter().filter(|router| !router.is_child()) {
            for path in self.paths_from(router) {
                routes.extend(
                    router.report.valid_entry_points().iter().map(|valid| (&**valid, path.clone())),
                );
            }
        }

        let mut sentences = Sentences::new();
        for (entry_point, mut path) in routes {
            let Some(entry_point_settings) = settings.entry_points.get(entry_point) else {
                continue;
            };
            // Taking middlewares from the end leaves in `path` exactly those that come before `name`.
            while let Some(name) = path.pop() {
                if let Some(sentence) = describe(&name, &path, entry_point_settings) {
                    sentences.entry((name, sentence)).or_default().insert(entry_point);
                }
            }
        }
        into_advice("http/middlewares", sentences)
    }

    /// Describes the address that the middleware `name` sees after the `earlier` ones. Returns `None` if it neither
    /// uses an address nor is a guard.
    fn describe_guard(
        &self,
        settings: &Settings,
        name: &str,
        earlier: &[String],
        entry_point_settings: &EntryPointSettings,
    ) -> Option<String> {
        let options = &self.report.middlewares.get(name)?.options;

        // A limit may identify clients by a header instead.
        let criteria = [
            options.rate_limit.as_ref().and_then(|limit| limit.source_criterion.as_ref()),
            options.in_flight_req.as_ref().and_then(|limit| limit.source_criterion.as_ref()),
        ];
        let mut headers =
            criteria.into_iter().flatten().map(|criterion| &criterion.request_header_name);
        if let Some(header) = headers.find(|header| !header.is_empty()) {
            return Some(format!("sees the value of `{header}` instead of an address"));
        }

        // An ordinary middleware's use of the address follows from its options, whereas a plugin declares it as an
        // effect.
        let Some(used) = options.address_use().or_else(|| self.declared_address_use(name).cloned())
        else {
            let is_guard =
                options.chain.is_none() && options.access(&settings.plugins) > Access::Open;
            return is_guard.then(|| "does not use the client's address".to_owned());
        };

        let mut parts = vec![format!("sees {}", describe_address(&used, entry_point_settings))];
        if sees_replaced_address(&used) {
            parts.extend(earlier.iter().filter_map(|plugin| {
                Some(format!("after {plugin}, {}", self.address_set_by(plugin)?))
            }));
        }
        parts.extend(
            self.headers_distrusted_by(name)
                .map(|headers| format!("the original plugin accepts {headers} from anybody")),
        );
        Some(parts.join("; "))
    }
}

fn into_advice(kind: &'static str, sentences: Sentences<'_>) -> Vec<Advice> {
    let mut found = Vec::new();
    for ((name, sentence), entry_points) in sentences {
        let entry_points: Vec<_> = entry_points.into_iter().collect();
        let reason = format!("on {}, it {sentence}", entry_points.join(", ")).into();
        found.push(Advice { severity: Severity::Warning, kind, name: name.into(), reason });
    }
    found
}

/// Whether a middleware that uses the address in this way sees the replacement that an earlier real-IP plugin makes.
fn sees_replaced_address(used: &AddressUse) -> bool {
    match used {
        AddressUse::Strategy(strategy) => strategy.address != Some(AddressKind::Connection),
        AddressUse::VerifiedClient | AddressUse::Headers(_) => true,
        AddressUse::Fixed(_) => false,
    }
}

/// Describes the address that a guard gets on an entry point with these settings.
fn describe_address(used: &AddressUse, entry_point_settings: &EntryPointSettings) -> String {
    const CLIENT: &str = "the client's address in `X-Forwarded-For`";
    let proxies = &entry_point_settings.forwarded_headers;
    let connection = describe_connection(entry_point_settings);

    // The guard reads `header` if one of `senders` has sent it, and otherwise gets `fallback`.
    let (header, senders, fallback) = match used {
        // The middleware chooses the address itself, whichever senders the entry point trusts.
        AddressUse::Fixed(text) => return format!("{text}, otherwise {connection}"),
        // The middleware believes only the listed proxies, even if the entry point trusts everybody.
        AddressUse::VerifiedClient => (CLIENT.to_owned(), describe_listed(proxies), &*connection),
        AddressUse::Headers(text) => (text.clone(), describe_trusted(proxies), &*connection),
        AddressUse::Strategy(IpStrategy { address: Some(AddressKind::Client), .. }) => {
            (CLIENT.to_owned(), describe_trusted(proxies), &*connection)
        }
        AddressUse::Strategy(IpStrategy { depth, .. }) if *depth > 0 => (
            format!("entry {depth} from the right of `X-Forwarded-For`"),
            describe_trusted(proxies),
            "no address",
        ),
        AddressUse::Strategy(strategy) if !strategy.excluded_ips.is_empty() => {
            let header = "the last entry of `X-Forwarded-For` outside `excludedIPs`";
            (header.to_owned(), describe_trusted(proxies), "no address")
        }
        AddressUse::Strategy(_) => return format!("{connection}, also behind an HTTP proxy"),
    };
    match senders {
        Some(senders) => format!("{header} from {senders}, otherwise {fallback}"),
        None => format!("{fallback}, since `forwardedHeaders.trustedIPs` lists no proxy"),
    }
}

/// Describes the connection's address, which a PROXY header from a trusted sender replaces.
fn describe_connection(entry_point_settings: &EntryPointSettings) -> String {
    match entry_point_settings.proxy_protocol.as_ref().and_then(describe_trusted) {
        Some(senders) => {
            format!("the connection's address or that in a PROXY header from {senders}")
        }
        None => "the connection's address".to_owned(),
    }
}

/// Describes the senders that are trusted, or returns `None` if there are none.
fn describe_trusted(proxies: &Proxies) -> Option<String> {
    if proxies.trusts_everyone() { Some("anybody".to_owned()) } else { describe_listed(proxies) }
}

/// Lists the networks of `trustedIPs`, without those that contain every address. Returns `None` if there are none.
fn describe_listed(proxies: &Proxies) -> Option<String> {
    let mut networks = proxies.listed.as_slice().iter().filter(|network| network.prefix_len() > 0);
    let names: Vec<_> = networks.by_ref().take(LISTED_MAX).map(ToString::to_string).collect();
    match networks.count() {
        0 => (!names.is_empty()).then(|| names.join(", ")),
        more => Some(format!("{} and {more} more", names.join(", "))),
    }
}
