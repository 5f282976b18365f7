//! Validates the listeners of gateways, and determines their entry points and allowed routes.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_config::quote::quoted;

use super::conditions::Condition;
use super::grants::{is_among, pair};
use super::hosts::more_precise;
use super::resources::{GROUP, Listener, ListenerSet};
use super::sites::Site;
use super::{EntryPoint, Gateways, validation};
use crate::draft::Draft;
use crate::objects::{Meta, Object, Objects};

/// A listener, as routes see it.
pub(super) struct Open<'a> {
    pub(super) site: &'a Site<'a>,
    /// The set that added it; `None` for the gateway's own listeners.
    pub(super) set: Option<&'a Object<ListenerSet>>,
    pub(super) listener: &'a Listener,
    pub(super) entry_point: String,
    /// Kinds of routes that it takes.
    pub(super) kinds: Vec<&'static str>,
    pub(super) problems: Vec<Condition>,
    /// It does not serve.
    is_closed: bool,
    /// Routes that it has, whether or not it can serve them.
    pub(super) routes: usize,
    /// References by which routes have it: more where a route names it twice.
    pub(super) references: usize,
    /// Services that its routes send requests to, as `NAMESPACE/NAME`, with the names of their ports.
    pub(super) backends: BTreeMap<String, BTreeSet<String>>,
    /// Names that other listeners of the gateway have more precisely.
    pub(super) except: Vec<String>,
    /// Others of the gateway end TLS at the same port.
    pub(super) is_shared: bool,
    /// Name of the options that its clients shake hands by. Empty: the default ones.
    pub(super) tls_options: String,
}

impl Open<'_> {
    /// It can serve routes.
    pub(super) fn serves(&self) -> bool {
        !self.is_closed
    }

    /// Entry points of its routers: its own, and with the addresses that are its gateway's alone.
    pub(super) fn places(&self) -> Vec<String> {
        let own = self.site.own.iter();
        let own = own.map(|address| format!("{}@{address}", self.entry_point));
        std::iter::once(self.entry_point.clone()).chain(own).collect()
    }

    pub(super) fn passes_tls_on(&self) -> bool {
        self.listener.tls.as_ref().is_some_and(|tls| tls.mode == "Passthrough")
    }

    /// The object that it is written in.
    pub(super) fn meta(&self) -> &Meta {
        self.set.map_or(&self.site.gateway.meta, |set| &set.meta)
    }

    pub(super) fn parent_kind(&self) -> &'static str {
        if self.set.is_some() { "ListenerSet" } else { "Gateway" }
    }

    pub(super) fn allows(&self, objects: &Objects, namespace: &str, kind: &str) -> bool {
        let allowed = &self.listener.allowed_routes.namespaces;
        let from = if allowed.from.is_empty() { "Same" } else { &allowed.from };
        is_among(allowed, from, objects, namespace, &self.meta().namespace)
            && self.kinds.contains(&kind)
    }

    fn close(&mut self, problems: impl IntoIterator<Item = Condition>) {
        self.is_closed = true;
        self.problems.extend(problems);
    }

    /// Its conditions: the errors and their consequences.
    pub(super) fn conditions(&self) -> Vec<Condition> {
        let reported = |kind: &str| self.problems.iter().find(|one| one.kind == kind).cloned();
        let conflict = reported("Conflicted");
        let ours = ["Accepted", "ResolvedRefs", "Programmed"].into_iter().map(|kind| {
            reported(kind).unwrap_or_else(|| match (&conflict, kind) {
                (Some(conflict), "Accepted" | "Programmed") => {
                    Condition::fails(kind, conflict.reason, conflict.message.clone())
                }
                (_, "Programmed") if self.is_closed => {
                    Condition::fails(kind, "Invalid", "the listener cannot be served")
                }
                _ => Condition::satisfied(kind, "No error found"),
            })
        });
        ours.chain(conflict.clone()).collect()
    }
}

/// Kinds of routes by the protocol of a listener.
fn kinds_of(protocol: &str) -> &'static [&'static str] {
    match protocol {
        "HTTP" | "HTTPS" => &["HTTPRoute", "GRPCRoute"],
        "TLS" => &["TLSRoute"],
        "TCP" => &["TCPRoute"],
        "UDP" => &["UDPRoute"],
        _ => &[],
    }
}

/// The listeners of a gateway: its own, and then those that others have added. Certificates of those that serve are added.
pub(super) fn open<'a>(
    site: &'a Site<'a>,
    objects: &Objects,
    provider: &Gateways,
    draft: &mut Draft,
) -> Vec<Open<'a>> {
    let own = site.gateway.spec.listeners.iter().map(|listener| (None, listener));
    let added = site
        .sets
        .iter()
        .flat_map(|set| set.spec.listeners.iter().map(move |listener| (Some(*set), listener)));
    let mut taken: Vec<&Listener> = Vec::new();
    let mut opened = Vec::new();
    for (set, listener) in own.chain(added) {
        let mut open = Open {
            site,
            set,
            listener,
            entry_point: String::new(),
            kinds: Vec::new(),
            problems: Vec::new(),
            is_closed: false,
            routes: 0,
            references: 0,
            backends: BTreeMap::new(),
            except: Vec::new(),
            is_shared: false,
            tls_options: String::new(),
        };
        let checked = check(&mut open, provider, &taken);
        if !matches!(&checked, Err(problem) if problem.kind == "Conflicted") {
            taken.push(listener);
        }
        match checked {
            Err(problem) => open.close([problem]),
            Ok(()) if site.refused.is_some() => {
                let why = "the gateway is not accepted";
                open.close([Condition::fails("Programmed", "Invalid", why)]);
            }
            Ok(()) if !open.entry_point.is_empty() => secure(&mut open, objects, draft),
            Ok(()) => unavailable(&mut open, objects),
        }
        opened.push(open);
    }
    for open in &mut opened {
        open.except = more_precise(open.listener, taken.iter().copied());
        open.is_shared = open.listener.protocol == "HTTPS"
            && taken.iter().any(|other| {
                !std::ptr::eq(*other, open.listener)
                    && (other.port, &*other.protocol) == (open.listener.port, "HTTPS")
            });
    }
    opened
}

/// No entry point has the port. Other errors are reported first.
fn unavailable(open: &mut Open<'_>, objects: &Objects) {
    secure(open, objects, &mut Draft::default());
    let Listener { port, protocol, .. } = open.listener;
    let message = format!(
        "Cannot find entryPoint for Gateway: no matching entryPoint for port {port} and protocol {}",
        quoted(protocol)
    );
    let is_refused = open.problems.iter().any(|one| one.kind == "Accepted");
    let problem = Condition::fails("Accepted", "PortUnavailable", message);
    open.close((!is_refused).then_some(problem));
}

/// Certificates of the listener, and of its clients.
fn secure(open: &mut Open<'_>, objects: &Objects, draft: &mut Draft) {
    if let Err((reason, message)) = certificates(open, objects, draft) {
        let unusable = Condition::fails("Programmed", "Invalid", "Invalid CertificateRefs");
        open.close([Condition::fails("ResolvedRefs", reason, message), unusable]);
    }
    if open.listener.protocol != "HTTPS" {
        return;
    }
    let Some(clients) = validation::clients(open.site.gateway, open.listener.port, objects, draft)
    else {
        return;
    };
    open.tls_options = clients.options;
    open.problems.extend(clients.problems);
    open.is_closed |= clients.is_closed;
}

/// Finds the entry point and the route kinds. The error is Traefik's status message.
fn check(open: &mut Open<'_>, provider: &Gateways, taken: &[&Listener]) -> Result<(), Condition> {
    let listener = open.listener;
    let (protocol, port) = (listener.protocol.as_str(), listener.port);
    let known = kinds_of(protocol);
    if known.is_empty() {
        let message = format!("Unsupported listener protocol {}", quoted(protocol));
        return Err(Condition::fails("Accepted", "UnsupportedProtocol", message));
    }
    open.kinds = allowed_kinds(listener, known);
    if let Some((reason, message)) = conflict(listener, taken) {
        return Err(Condition::holds("Conflicted", reason).saying(message));
    }
    let fits = |one: &&EntryPoint| {
        one.port == port && one.udp == (protocol == "UDP") && !(protocol == "HTTP" && one.tls)
    };
    let entry_point = provider.entry_points.iter().find(fits);
    open.entry_point = match entry_point {
        Some(found) => found.name.clone(),
        None => opened(provider, port, protocol).unwrap_or_default(),
    };
    let from = listener.allowed_routes.namespaces.from.as_str();
    if !matches!(from, "" | "All" | "Same" | "Selector") {
        let message = format!(
            "Invalid route namespaces selector: unsupported RouteSelectType: {}",
            quoted(from)
        );
        return Err(Condition::fails("ResolvedRefs", "InvalidRouteNamespacesSelector", message));
    }
    let strange = listener.allowed_routes.kinds.iter().find(|one| !one.is_among(known));
    if let Some(strange) = strange {
        let group = strange.group.as_deref().unwrap_or(GROUP);
        let message = format!(
            "Listener protocol {} does not support RouteGroupKind {group}/{}",
            quoted(protocol),
            strange.kind
        );
        let problem = Condition::fails("ResolvedRefs", "InvalidRouteKinds", message);
        // The others are taken nevertheless.
        if open.kinds.is_empty() {
            return Err(problem);
        }
        open.problems.push(problem);
    }
    check_tls(listener)
}

/// The entry point of a port that none of the startup configuration has, if it can be opened.
fn opened(provider: &Gateways, port: u16, protocol: &str) -> Option<String> {
    let udp = protocol == "UDP";
    let is_free = provider.entry_points.iter().all(|one| (one.port, one.udp) != (port, udp));
    let is_allowed = is_free && provider.options.open_ports;
    is_allowed.then(|| (provider.opened)(port, udp).ok()).flatten()
}

/// The reason and message if a listener conflicts with an earlier one.
fn conflict(listener: &Listener, taken: &[&Listener]) -> Option<(&'static str, String)> {
    let is = |one: &Listener, protocol: &str| one.protocol == protocol;
    let beside = taken
        .iter()
        .filter(|other| other.port == listener.port && is(other, "UDP") == is(listener, "UDP"));
    let mut conflicts = beside.filter_map(|other| {
        if is(other, "TCP") != is(listener, "TCP") {
            let message = format!(
                "port {} is for the protocol {} of listener {}",
                listener.port, other.protocol, other.name
            );
            return Some(("ProtocolConflict", message));
        }
        let same = other.protocol == listener.protocol && other.hostname == listener.hostname;
        let message = "A listener with same protocol, port and hostname already exists";
        same.then(|| ("HostnameConflict", message.to_owned()))
    });
    conflicts.next()
}

/// The kinds of routes that a listener takes, of those that its protocol can serve.
fn allowed_kinds(listener: &Listener, known: &[&'static str]) -> Vec<&'static str> {
    let wanted = &listener.allowed_routes.kinds;
    let is_wanted =
        |kind: &&&str| wanted.is_empty() || wanted.iter().any(|one| one.is_among(&[**kind]));
    known.iter().filter(is_wanted).copied().collect()
}

fn check_tls(listener: &Listener) -> Result<(), Condition> {
    let mode = listener.tls.as_ref().map(|tls| tls.mode.as_str());
    let (reason, message) = match (listener.protocol.as_str(), mode) {
        ("HTTP" | "TCP" | "UDP", Some(_)) => {
            let message = "TLS configuration must no be defined when using HTTP or TCP protocol";
            ("InvalidTLSConfiguration", message.to_owned())
        }
        ("HTTPS" | "TLS", None) => {
            let message = format!(
                "No TLS configuration for Gateway Listener {}:{} and protocol {}",
                listener.name,
                listener.port,
                quoted(&listener.protocol)
            );
            ("InvalidTLSConfiguration", message)
        }
        ("HTTPS", Some("Passthrough")) => {
            let message = "HTTPS protocol is not supported with TLS mode Passthrough";
            ("UnsupportedProtocol", message.to_owned())
        }
        _ => return Ok(()),
    };
    Err(Condition::fails("Accepted", reason, message))
}

/// Adds a listener's certificates, or returns a reason and a message.
fn certificates(
    open: &Open<'_>,
    objects: &Objects,
    draft: &mut Draft,
) -> Result<(), (&'static str, String)> {
    let Some(tls) = open.listener.tls.as_ref().filter(|_| !open.passes_tls_on()) else {
        return Ok(());
    };
    let invalid = |message| ("InvalidCertificateRef", message);
    if tls.certificate_refs.is_empty() {
        return Err(invalid("One TLS CertificateRef is required in Terminate mode".to_owned()));
    }
    let (kind, namespace) = (open.parent_kind(), open.meta().namespace.as_str());
    let mut found = Vec::new();
    for certificate in &tls.certificate_refs {
        let loaded = pair(objects, kind, namespace, certificate, "CertificateRef");
        found.push(loaded.map_err(|problem| {
            let (is_allowed, message) = problem;
            (if is_allowed { "InvalidCertificateRef" } else { "RefNotPermitted" }, message)
        })?);
    }
    for (key, (chain, private_key)) in found {
        draft.certificate(key, &chain, &private_key, &[]);
    }
    Ok(())
}
