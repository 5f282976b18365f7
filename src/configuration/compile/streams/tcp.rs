//! Compiles TCP routers, and the middlewares and services that they use.
//!
//! A router with an error is disabled, and its connections normally go to the next router that matches. But if the
//! disabled router restricts access, for example with an allow list, its clients would then bypass the restriction. So
//! such a router stays in the routing tables, and closes its connections.
//!
//! The options are those of Traefik's TCP routers.
//!
//! A [`Route`] is what happens to a router's connections: how TLS is handled, its middlewares and its service. A
//! qualified name includes the provider, as in `whoami@docker`.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use pontoon_config::reason::{Kind, Reason};
use pontoon_router as router;
use pontoon_router::Syntax;
use pontoon_router::tcp::{Entry, Rule};
use pontoon_tcp::options::{Middleware as MiddlewareOptions, Router as Options, RouterTls};
use pontoon_tcp::{Middleware, Route, Service, TlsHandling, middleware};
use pontoon_tls::HandshakeSettings;

use super::super::certificate_names::invalid_domain_warning;
use super::super::models::default_entry_points;
use super::super::object_report::{ObjectReport, RouterReport, Status, StreamServiceReport};
use super::super::settings::Settings;
use super::super::source::{is_over_budget, provider_of, qualify, shorten_error, split};
use super::super::tls::{DEFAULT, Tls};
use super::findings::{Context, Findings, object_reports};
use super::services::{
    BuiltServices, BuiltTransports, ServiceBuilder, TcpProtocol, TransportBuilder,
};

/// A compiled TCP router.
pub struct Router {
    pub report: Arc<RouterReport<Options>>,
    /// The options as they were configured.
    configured: Arc<Options>,
    rule: Option<Arc<Rule>>,
    /// What happens to its connections. It is `None` if the router is disabled and leaves them to other routers.
    route: Option<Arc<Route>>,
    /// The rank of its provider, which breaks ties between equal priorities.
    precedence: usize,
}

impl Router {
    /// Returns the server names (SNI) in its rule.
    pub fn server_names(&self) -> Vec<String> {
        self.rule.as_ref().map_or_default(|rule| rule.server_names())
    }

    /// Returns the patterns by which its rule matches server names that it does not list.
    pub(crate) fn host_filters(&self) -> Vec<router::HostFilter> {
        self.rule.as_ref().map_or_default(|rule| rule.host_filters())
    }

    /// Returns its `tls` options if it terminates TLS, and `None` if it has none or passes TLS through.
    pub(crate) fn terminating_tls(&self) -> Option<&RouterTls> {
        self.report.options.tls.as_ref().filter(|tls| !tls.passthrough)
    }

    /// Whether the router is in the routing table for TLS connections.
    pub(crate) fn takes_tls_connections(&self) -> bool {
        self.route.as_ref().is_some_and(|route| !matches!(route.tls_handling, TlsHandling::Plain))
    }

    /// Whether the router is in the routing table for connections without TLS.
    pub(crate) fn takes_plain_connections(&self) -> bool {
        self.route.is_some() && !self.takes_tls_connections()
    }

    /// Returns the router's entry for the routing tables, and whether the entry belongs in the table for TLS
    /// connections. Returns `None` if the router takes no connections.
    pub fn table_entry(&self, name: &Arc<str>) -> Option<(Entry<Arc<Route>>, bool)> {
        let rule = self.rule.clone()?;
        let route = self.route.clone()?;
        let entry = Entry {
            rule,
            priority: self.report.priority,
            precedence: self.precedence,
            name: name.clone(),
            value: route,
        };
        Some((entry, self.takes_tls_connections()))
    }
}

/// The options and the build result of middlewares. The key is the qualified name, followed by `\0` and the router's
/// name for a middleware that has one instance per router.
type BuiltMiddlewares =
    HashMap<String, (Arc<MiddlewareOptions>, Result<Arc<dyn Middleware>, Reason>)>;

/// The compiled TCP objects, by qualified name.
#[derive(Default)]
pub struct Tcp {
    pub routers: BTreeMap<Arc<str>, Arc<Router>>,
    pub services: BTreeMap<Arc<str>, StreamServiceReport>,
    pub middlewares: BTreeMap<Arc<str>, ObjectReport<MiddlewareOptions>>,
    /// The running service instances. Like `transports` and the middleware `instances`, they are kept so that the next
    /// compilation can reuse them.
    built: BuiltServices<TcpProtocol>,
    transports: BuiltTransports,
    instances: BuiltMiddlewares,
}

impl Tcp {
    pub(super) fn compile(context: Context<'_>, previous: &Self) -> Self {
        let Context { sources, settings, .. } = context;
        let transports = TransportBuilder::new(sources, settings, &previous.transports);
        let builder = Builder {
            context,
            services: ServiceBuilder::new(sources, &transports, &previous.built),
            previous,
            instances: RefCell::default(),
        };

        // Compiling the routers builds the services and middlewares that they name.
        let mut routers = BTreeMap::new();
        for (provider, source) in sources {
            for (short_name, options) in &source.tcp_routers {
                let name: Arc<str> = format!("{short_name}@{provider}").into();
                let router = builder.compile_router(&name, provider, options);
                routers.insert(name, Arc::new(router));
            }
        }

        // Report every configured middleware and service, with its error if it was built and failed.
        let Builder { services, instances, .. } = builder;
        let instances = instances.into_inner();
        let mut middleware_errors: HashMap<&str, &Reason> = HashMap::new();
        for (key, (_, result)) in &instances {
            if let Err(error) = result {
                // The key of a per-router instance ends with `\0` and the router's name.
                let name = key.split('\0').next().unwrap_or_default();
                middleware_errors.insert(name, error);
            }
        }
        let middlewares = object_reports(
            sources,
            |source| &source.tcp_middlewares,
            |name| middleware_errors.get(name).map(|error| (*error).clone()),
        );

        let service_reports =
            object_reports(sources, |source| &source.tcp_services, |name| services.error(name));
        let built = services.finish();
        // Attach the running instance to each service's report, and list the routers that use the service.
        let with_instance = |(name, object): (Arc<str>, _)| {
            let built = built.get(&name).cloned();
            (name, StreamServiceReport { object, built })
        };
        let mut services: BTreeMap<_, _> = service_reports.into_iter().map(with_instance).collect();
        for (name, router) in &routers {
            let service = qualify(&router.report.options.service, provider_of(name));
            if let Some(service) = services.get_mut(service.as_str()) {
                service.object.used_by.insert(name.clone(), ());
            }
        }
        Self { routers, services, middlewares, built, transports: transports.finish(), instances }
    }
}

/// Whether a router has a guard (anything that can reject a connection), so that it closes its connections when it is
/// disabled, instead of leaving them to other routers. Every TCP middleware is a guard, and so are TLS options that are
/// unusable or not the default.
fn has_guard(options: &Options, tls_handling: &TlsHandling) -> bool {
    if !options.middlewares.is_empty() {
        return true;
    }
    let TlsHandling::Terminate(tls) = tls_handling else { return false };
    let is_unusable = tls.config.is_none();
    is_unusable || *tls.options != *DEFAULT
}

/// Returns a copy of a router's options with the defaults of the startup configuration, and with qualified names for
/// its middlewares.
fn with_defaults(configured: &Options, provider: &str, settings: &Settings) -> Options {
    let mut options = configured.clone();
    if options.entry_points.is_empty() {
        options.entry_points = default_entry_points(settings);
    }
    if options.rule_syntax.is_empty() {
        options.rule_syntax = settings.default_syntax_name.clone().unwrap_or_default();
    }
    for middleware in &mut options.middlewares {
        *middleware = qualify(middleware, provider);
    }
    options
}

/// The middlewares and the service of a route.
struct Parts {
    middlewares: Box<[Arc<dyn Middleware>]>,
    service: Arc<dyn Service>,
}

/// Builds the routers of one compilation, and each of their middlewares at most once.
struct Builder<'a> {
    context: Context<'a>,
    services: ServiceBuilder<'a, TcpProtocol>,
    previous: &'a Tcp,
    instances: RefCell<BuiltMiddlewares>,
}

impl Builder<'_> {
    /// Compiles one router. Errors end up in its report.
    fn compile_router(
        &self,
        name: &Arc<str>,
        provider: &Arc<str>,
        configured: &Arc<Options>,
    ) -> Router {
        let settings = self.context.settings;
        let mut options = with_defaults(configured, provider, settings);
        // A router that does not decode, or exceeds the budget (the limits on the size of a plan), arrives with its
        // error message in its options.
        let load_error = options.mistake.take();

        // Check the entry points, the rule and the names for certificates.
        let mut findings = Findings::new();
        let is_udp = false;
        let has_entry_point =
            findings.resolve_entry_points(settings, provider, &options.entry_points, is_udp);
        let rule = match self.parse_rule(name, configured, &options) {
            // The router is already disabled and can get no connections, so its rule and any error in it are ignored.
            _ if !has_entry_point => None,
            Ok(rule) => Some(rule),
            Err(error) => {
                findings.disable(error);
                None
            }
        };
        let hosts = rule.as_ref().map_or_default(|rule| rule.server_names());
        // Warn if the router's resolver is asked for a name that no certificate can have.
        if let Some(tls) = &options.tls
            && !tls.passthrough
            && let Some(warning) = invalid_domain_warning(&tls.cert_resolver, &tls.domains, &hosts)
        {
            findings.warn(warning);
        }
        if let Some(error) = &load_error {
            findings.disable(&**error);
        }

        // Build the route.
        let tls_handling = self.resolve_tls(name, options.tls.as_ref(), &mut findings);
        let parts = match &rule {
            Some(_) if findings.status != Status::Disabled => {
                self.build_parts(name, &options, &mut findings)
            }
            _ => None,
        };
        let route = match parts {
            Some(Parts { middlewares, service }) => Some(Route {
                name: name.clone(),
                tls_handling,
                middlewares,
                service: Some(service),
            }),
            // The router is disabled, but has a guard, or could not be loaded and so may have one. A broader router
            // must not get its connections, so it gets a route without a service, which closes them.
            None if load_error.is_some() || has_guard(&options, &tls_handling) => {
                let middlewares = Box::default();
                Some(Route { name: name.clone(), tls_handling, middlewares, service: None })
            }
            None => None,
        };
        // Without a rule, no connection can be matched to the route.
        let route = if rule.is_some() { route.map(Arc::new) } else { None };

        // A priority of 0 means that none is set. The default is the rule's length, or -1 for a catch-all.
        let priority = match (options.priority, &rule) {
            (0, Some(rule)) => rule.default_priority(&options.rule),
            (0, None) => router::options::length_of(&options.rule),
            (priority, _) => priority,
        };
        let rank = settings.precedence.iter().position(|other| **other == **provider);
        Router {
            report: findings.into_report(options, priority),
            configured: configured.clone(),
            rule,
            route,
            precedence: rank.unwrap_or(usize::MAX),
        }
    }

    /// Checks a router's priority and parses its rule, unless the previous compilation has parsed the same one.
    fn parse_rule(
        &self,
        name: &str,
        configured: &Arc<Options>,
        options: &Options,
    ) -> Result<Arc<Rule>, Reason> {
        router::options::check_priority(options.priority)
            .map_err(|error| Reason::from(error.to_string()))?;
        if options.rule.is_empty() {
            return Err("router has no rule".into());
        }

        let unchanged_router = self.previous.routers.get(name).filter(|old| {
            Arc::ptr_eq(&old.configured, configured)
                && old.report.options.rule_syntax == options.rule_syntax
        });
        let reusable_rule = unchanged_router.and_then(|old| old.rule.clone());
        let rule = if let Some(rule) = reusable_rule {
            rule
        } else {
            let syntax = Syntax::of(&options.rule_syntax, self.context.settings.default_syntax);
            // The regular expressions of a router that exceeds the budget must not be compiled. `parse_widened` gives
            // it a rule without regular expressions that matches at least the same connections.
            let is_over_budget = is_over_budget(self.context.sources, "tcp/routers", name);
            let parse = if is_over_budget { Rule::parse_widened } else { Rule::parse };
            let rule = parse(&options.rule, syntax).map_err(|error| error.to_tcp_reason())?;
            Arc::new(rule)
        };

        // Only a TLS handshake has a server name, so a router without TLS cannot match one.
        if options.tls.is_none() && rule.depends_on_sni() {
            let text = "has HostSNI matcher, but no TLS on router";
            return Err(format!("invalid rule: \"{}\" , {text}", options.rule).into());
        }
        Ok(rule)
    }

    /// Determines what the router does with TLS: it takes plain connections, passes TLS through, or terminates it.
    fn resolve_tls(
        &self,
        name: &str,
        tls: Option<&RouterTls>,
        findings: &mut Findings,
    ) -> TlsHandling {
        let Some(tls) = tls else { return TlsHandling::Plain };
        if tls.passthrough {
            if !matches!(&*tls.options, "" | DEFAULT) {
                findings
                    .warn("`tls.options` is ignored with `passthrough`: the server handles TLS");
            }
            return TlsHandling::Passthrough;
        }

        // The router terminates TLS. If its TLS options are unknown or invalid, there is no rustls `config`, and every
        // handshake is rejected.
        let options_name = Tls::qualify(&tls.options, provider_of(name));
        let built = self.context.tls.handshake_settings.get(options_name.as_str()).cloned();
        if built.as_ref().is_none_or(|built| built.config.is_none()) {
            let text = format!("unknown TLS options: {options_name}");
            findings.disable(Reason::missing(Kind::TlsOptions, &options_name, text));
        }
        let reject_all = || {
            Arc::new(HandshakeSettings {
                options: options_name.into(),
                config: None,
                certificates: None,
            })
        };
        TlsHandling::Terminate(built.unwrap_or_else(reject_all))
    }

    /// Builds a router's middlewares and service. On an error, it disables the router and returns `None`.
    fn build_parts(&self, name: &str, options: &Options, findings: &mut Findings) -> Option<Parts> {
        let middlewares: Result<_, _> = options
            .middlewares
            .iter()
            .map(|middleware| self.build_middleware(middleware, name))
            .collect();
        let service = match options.service.as_str() {
            "" => Err("the service is missing on the router".into()),
            service => self.services.get_or_build(&qualify(service, provider_of(name))),
        };
        match (middlewares, service) {
            (Ok(middlewares), Ok(service)) => Some(Parts { middlewares, service }),
            (Err(error), _) | (_, Err(error)) => {
                findings.disable(error);
                None
            }
        }
    }

    /// Builds or reuses the instance of the middleware with the qualified `name` for `router`.
    fn build_middleware(&self, name: &str, router: &str) -> Result<Arc<dyn Middleware>, Reason> {
        let (short_name, provider) = split(name);
        let source = self.context.sources.get(provider);
        let options = source.and_then(|source| source.tcp_middlewares.get(short_name));
        let options = options.ok_or_else(|| {
            if source.is_some_and(|source| source.has_invalid("tcp/middlewares", short_name)) {
                return format!("middleware \"{name}\" has an error").into();
            }
            let text = format!("middleware \"{name}\" does not exist");
            Reason::missing(Kind::TcpMiddleware, name, text)
        })?;

        let key = if middleware::is_per_router(options) {
            format!("{name}\0{router}")
        } else {
            name.to_owned()
        };
        let mut instances = self.instances.borrow_mut();
        if let Some((_, result)) = instances.get(&key) {
            return result.clone();
        }

        // Unchanged options keep the previous compilation's instance, and so its state.
        let reusable = self
            .previous
            .instances
            .get(&key)
            .filter(|(old_options, _)| Arc::ptr_eq(old_options, options));
        let entry = reusable.cloned().unwrap_or_else(|| {
            let built = middleware::build(options, name);
            let built = built.map_err(|error| shorten_error(error.to_string().into()));
            (options.clone(), built)
        });
        let (_, result) = entry.clone();
        instances.insert(key, entry);
        result
    }
}
