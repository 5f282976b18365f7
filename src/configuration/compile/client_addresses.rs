//! Describes whose address each guard sees on its routes, for `pontoon check`.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_http::client_address::Proxies;
use pontoon_middleware::effect::Effect;
use pontoon_middleware::guard::{Access, AddressUse};
use pontoon_middleware::source::{AddressKind, IpStrategy};

use super::advice::{Advice, Severity};
use super::compilation::Compiled;
use super::settings::{Model, Settings};
use super::source::{qualify, split};

/// The maximum number of networks that a message lists.
const SHOWN_MAX: usize = 3;

/// The entry points on which a sentence is true, by the qualified name of a middleware and the sentence.
type Sentences<'a> = BTreeMap<(String, String), BTreeSet<&'a str>>;

impl Compiled {
    /// A sentence for each guard in use, or several if its routes differ.
    pub fn client_addresses(&self, settings: &Settings) -> Vec<Advice> {
        let mut found = self.on_routes(settings, |name, earlier, model| {
            self.describe_guard(settings, name, earlier, model)
        });
        let mut sentences = Sentences::new();
        for (name, router) in &self.report.streams.tcp.routers {
            for (entry_point, model) in &settings.entry_points {
                let is_used = router.report.using.iter().any(|it| *it == entry_point.as_str());
                for middleware in router.report.options.middlewares.iter().filter(|_| is_used) {
                    let key =
                        (qualify(middleware, split(name).1), format!("sees {}", connection(model)));
                    sentences.entry(key).or_default().insert(entry_point);
                }
            }
        }
        found.extend(advice("tcp/middlewares", sentences));
        found
    }

    /// Built-in plugins that ignore a header which the original accepts, because their entry point trusts no proxy.
    pub fn distrusted_headers(&self, settings: &Settings) -> Vec<Advice> {
        self.on_routes(settings, |name, _, model| {
let headers = self.distrusted_by(name).filter(|_| model.forwarded_headers.trusts_nobody())?;
Some(format!("ignores {headers} from a tunnel or proxy that is not trusted, unlike the original plugin: list its address in the entry point's `forwardedHeaders.trustedIPs`"))
})
    }

    pub(super) fn declared_address_use(&self, middleware: &str) -> Option<&AddressUse> {
        self.effects_of(middleware).iter().find_map(|effect| {
            if let Effect::UsesAddress(used) = effect { Some(used) } else { None }
        })
    }

    fn effects_of(&self, middleware: &str) -> &[Effect] {
        self.memory.objects.effects.get(middleware).map(|effects| &**effects).unwrap_or_default()
    }

    fn distrusted_by(&self, middleware: &str) -> Option<String> {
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

    fn client_named_by(&self, middleware: &str) -> Option<&String> {
        self.effects_of(middleware).iter().find_map(|effect| {
            if let Effect::NamesClient(text) = effect { Some(text) } else { None }
        })
    }

    /// Calls `describe` with each HTTP middleware in use, those before it, and its entry point.
    fn on_routes(
        &self,
        settings: &Settings,
        describe: impl Fn(&str, &[String], &Model) -> Option<String>,
    ) -> Vec<Advice> {
        let mut routes = BTreeSet::new();
        for router in
            self.memory.routers.iter().filter(|it| it.report.options.parent_refs.is_empty())
        {
            for path in self.paths_from(router) {
                routes.extend(router.report.using.iter().map(|using| (&**using, path.clone())));
            }
        }
        let mut sentences = Sentences::new();
        for (entry_point, mut path) in routes {
            let Some(model) = settings.entry_points.get(entry_point) else { continue };
            while let Some(name) = path.pop() {
                if let Some(sentence) = describe(&name, &path, model) {
                    sentences.entry((name, sentence)).or_default().insert(entry_point);
                }
            }
        }
        advice("http/middlewares", sentences)
    }

    fn describe_guard(
        &self,
        settings: &Settings,
        name: &str,
        earlier: &[String],
        model: &Model,
    ) -> Option<String> {
        let options = &self.report.middlewares.get(name)?.options;
        let criteria = [
            options.rate_limit.as_ref().and_then(|it| it.source_criterion.as_ref()),
            options.in_flight_req.as_ref().and_then(|it| it.source_criterion.as_ref()),
        ];
        if let Some(header) = criteria
            .into_iter()
            .flatten()
            .map(|it| &it.request_header_name)
            .find(|it| !it.is_empty())
        {
            return Some(format!("sees the value of `{header}` instead of an address"));
        }
        let Some(used) = options.address_use().or_else(|| self.declared_address_use(name).cloned())
        else {
            let is_guard =
                options.chain.is_none() && options.access(&settings.plugins) > Access::Open;
            return is_guard.then(|| "does not use the client's address".to_owned());
        };
        let mut parts = vec![format!("sees {}", address(&used, model))];
        if follows_plugins(&used) {
            parts.extend(earlier.iter().filter_map(|plugin| {
                Some(format!("after {plugin}, {}", self.client_named_by(plugin)?))
            }));
        }
        parts.extend(
            self.distrusted_by(name)
                .map(|headers| format!("the original plugin accepts {headers} from anybody")),
        );
        Some(parts.join("; "))
    }
}

fn advice(kind: &'static str, sentences: Sentences<'_>) -> Vec<Advice> {
    let mut found = Vec::new();
    for ((name, sentence), entry_points) in sentences {
        let entry_points: Vec<_> = entry_points.into_iter().collect();
        let reason = format!("on {}, it {sentence}", entry_points.join(", ")).into();
        found.push(Advice { severity: Severity::Warning, kind, name: name.into(), reason });
    }
    found
}

/// Whether an earlier real-IP plugin changes the address.
fn follows_plugins(used: &AddressUse) -> bool {
    match used {
        AddressUse::Strategy(strategy) => strategy.address != Some(AddressKind::Connection),
        AddressUse::VerifiedClient | AddressUse::Headers(_) => true,
        AddressUse::Fixed(_) => false,
    }
}

fn address(used: &AddressUse, model: &Model) -> String {
    const CLIENT: &str = "the client's address in `X-Forwarded-For`";
    let (proxies, connection) = (&model.forwarded_headers, connection(model));
    let (header, senders, fallback) = match used {
        AddressUse::Fixed(text) => return format!("{text}, otherwise {connection}"),
        AddressUse::VerifiedClient => (CLIENT.to_owned(), listed(proxies), &*connection),
        AddressUse::Headers(text) => (text.clone(), trusted(proxies), &*connection),
        AddressUse::Strategy(IpStrategy { address: Some(AddressKind::Client), .. }) => {
            (CLIENT.to_owned(), trusted(proxies), &*connection)
        }
        AddressUse::Strategy(IpStrategy { depth, .. }) if *depth > 0 => (
            format!("entry {depth} from the right of `X-Forwarded-For`"),
            trusted(proxies),
            "no address",
        ),
        AddressUse::Strategy(strategy) if !strategy.excluded_ips.is_empty() => {
            let header = "the last entry of `X-Forwarded-For` outside `excludedIPs`";
            (header.to_owned(), trusted(proxies), "no address")
        }
        AddressUse::Strategy(_) => return format!("{connection}, also behind an HTTP proxy"),
    };
    match senders {
        Some(senders) => format!("{header} from {senders}, otherwise {fallback}"),
        None => format!("{fallback}, since `forwardedHeaders.trustedIPs` lists no proxy"),
    }
}

fn connection(model: &Model) -> String {
    match model.proxy_protocol.as_ref().and_then(trusted) {
        Some(senders) => {
            format!("the connection's address or that in a PROXY header from {senders}")
        }
        None => "the connection's address".to_owned(),
    }
}

fn trusted(proxies: &Proxies) -> Option<String> {
    if proxies.trusts_everyone() { Some("anybody".to_owned()) } else { listed(proxies) }
}

fn listed(proxies: &Proxies) -> Option<String> {
    let mut networks = proxies.listed.as_slice().iter().filter(|it| it.prefix_len() > 0);
    let shown: Vec<_> = networks.by_ref().take(SHOWN_MAX).map(ToString::to_string).collect();
    match networks.count() {
        0 => (!shown.is_empty()).then(|| shown.join(", ")),
        more => Some(format!("{} and {more} more", shown.join(", "))),
    }
}
