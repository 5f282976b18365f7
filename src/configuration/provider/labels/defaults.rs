//! The default servers, services, routers and rules that complete an instance's labels.

use std::collections::BTreeMap;

use pontoon_dynamic::{Configuration, Http, Tcp, Udp};

use super::decode::{Decoded, ServerLabels};
use super::{DefaultRule, Instance, Place};

/// Adds the defaults to an instance's configuration. Also returns the errors of routers, which are omitted unless they may have
/// a guard. Fails if the instance has no address.
pub(super) fn complete(
    decoded: Decoded,
    instance: &Instance<'_>,
    rule: &DefaultRule,
) -> Result<(Configuration, Vec<String>), String> {
    let Decoded { mut configuration, servers, mut problems, is_contained: _ } = decoded;
    let server_labels = |section: &str, name: &str| {
        servers.get(&format!("{section}.{}", name.to_lowercase())).cloned().unwrap_or_default()
    };
    if let Some(tcp) = &mut configuration.tcp {
        complete_tcp(tcp, &|name| server_labels("tcp", name), instance, &mut problems)?;
    }
    if let Some(udp) = &mut configuration.udp {
        complete_udp(udp, &|name| server_labels("udp", name), instance, &mut problems)?;
    }
    // Middlewares of TCP alone do not make a container one of TCP.
    let has_tcp = |tcp: &Tcp| !tcp.routers.is_empty() || !tcp.services.is_empty();
    let speaks_tcp = configuration.tcp.as_ref().is_some_and(has_tcp);
    if configuration.http.is_some() || !(speaks_tcp || configuration.udp.is_some()) {
        let http = configuration.http.get_or_insert_default();
        complete_http(http, &|name| server_labels("http", name), instance, rule, &mut problems)?;
    }
    Ok((configuration, problems))
}

type LabelsOf<'a> = dyn Fn(&str) -> ServerLabels + 'a;

fn complete_http(
    http: &mut Http,
    server_labels: &LabelsOf<'_>,
    instance: &Instance<'_>,
    rule: &DefaultRule,
    problems: &mut Vec<String>,
) -> Result<(), String> {
    if http.services.is_empty() {
        http.services.entry(instance.service.to_owned()).or_default();
    }
    for (name, service) in
        http.services.iter_mut().filter(|(_, service)| !service.needs_no_servers())
    {
        let servers = &mut *service.load_balancer.get_or_insert_default().servers;
        let Some(place) = instance.place else {
            servers.clear();
            continue;
        };
        if servers.is_empty() {
            servers.push(Default::default());
        }
        for server in servers {
            let url = url(&server.url, &server_labels(name), place);
            server.url = url.map_err(|problem| format!("http service `{name}`: {problem}"))?;
        }
    }
    let services: Vec<&String> = http.services.keys().collect();
    if http.routers.is_empty() && services.len() < 2 {
        http.routers.entry(instance.service.to_owned()).or_default();
    }
    http.routers.retain(|name, router| {
        let completed = (|| {
            if router.rule.is_empty() {
                let rule = rule.of(instance).map_err(|error| format!("default rule: {error}"))?;
                if rule.trim().is_empty() {
                    return Err("it has no rule, and the default rule gives none".to_owned());
                }
                router.rule = rule.trim().into();
                router.default_rule = true;
            }
            if router.service.is_empty() {
                router.service = linked(&services, instance)?.into();
            }
            Ok(())
        })();
        let may_have_guard = !router.middlewares.is_empty()
            || router.mistake.is_some()
            || router.tls.as_ref().is_some_and(|tls| !tls.options.is_empty());
        kept(completed, "http", name, problems) || may_have_guard && !router.rule.is_empty()
    });
    Ok(())
}

fn complete_tcp(
    tcp: &mut Tcp,
    server_labels: &LabelsOf<'_>,
    instance: &Instance<'_>,
    problems: &mut Vec<String>,
) -> Result<(), String> {
    if tcp.routers.is_empty() && tcp.services.is_empty() {
        return Ok(());
    }
    complete_servers(
        &mut tcp.services,
        &Parts {
            section: "tcp",
            servers: |service| &mut service.load_balancer.get_or_insert_default().servers,
            address: |server| &mut server.address,
        },
        server_labels,
        instance,
    )?;
    let services: Vec<&String> = tcp.services.keys().collect();
    tcp.routers.retain(|name, router| {
        let completed = (|| {
            if router.rule.is_empty() {
                return Err("a TCP router needs a rule, such as ``HostSNI(`*`)``".to_owned());
            }
            if router.service.is_empty() {
                router.service = linked(&services, instance)?;
            }
            Ok(())
        })();
        let may_have_guard = !router.middlewares.is_empty()
            || router.mistake.is_some()
            || router.tls.as_ref().is_some_and(|tls| !tls.options.is_empty());
        kept(completed, "tcp", name, problems) || may_have_guard && !router.rule.is_empty()
    });
    Ok(())
}

fn complete_udp(
    udp: &mut Udp,
    server_labels: &LabelsOf<'_>,
    instance: &Instance<'_>,
    problems: &mut Vec<String>,
) -> Result<(), String> {
    if udp.routers.is_empty() && udp.services.is_empty() {
        return Ok(());
    }
    complete_servers(
        &mut udp.services,
        &Parts {
            section: "udp",
            servers: |service| &mut service.load_balancer.get_or_insert_default().servers,
            address: |server| &mut server.address,
        },
        server_labels,
        instance,
    )?;
    let services: Vec<&String> = udp.services.keys().collect();
    udp.routers.retain(|name, router| {
        let completed = if router.service.is_empty() {
            linked(&services, instance).map(|service| router.service = service)
        } else {
            Ok(())
        };
        kept(completed, "udp", name, problems)
    });
    Ok(())
}

/// Accessors for the fields that TCP and UDP services share.
struct Parts<S, T> {
    section: &'static str,
    servers: fn(&mut S) -> &mut Vec<T>,
    address: fn(&mut T) -> &mut String,
}

/// Gives each service its server, and makes one where none is named.
fn complete_servers<S: Default, T: Default>(
    services: &mut BTreeMap<String, S>,
    parts: &Parts<S, T>,
    server_labels: &LabelsOf<'_>,
    instance: &Instance<'_>,
) -> Result<(), String> {
    if services.is_empty() {
        services.entry(instance.service.to_owned()).or_default();
    }
    for (name, service) in services {
        let servers = (parts.servers)(service);
        let Some(place) = instance.place else {
            servers.clear();
            continue;
        };
        if servers.is_empty() {
            servers.push(T::default());
        }
        for server in servers {
            let address = place(server_labels(name).port.as_deref());
            let section = parts.section;
            *(parts.address)(server) =
                address.map_err(|problem| format!("{section} service `{name}`: {problem}"))?;
        }
    }
    Ok(())
}

/// A server's URL, from its label or the instance's address.
fn url(given: &str, server_labels: &ServerLabels, place: &Place<'_>) -> Result<String, String> {
    if given.is_empty() {
        let scheme = server_labels.scheme.as_deref().unwrap_or("http");
        return Ok(format!("{scheme}://{}", place(server_labels.port.as_deref())?));
    }
    if server_labels.port.is_some() || server_labels.scheme.is_some() {
        return Err("`server.url` has a scheme and a port: remove `port` and `scheme`".into());
    }
    Ok(given.to_owned())
}

/// Records a router's error. Returns false if the router must be omitted.
fn kept(result: Result<(), String>, section: &str, name: &str, problems: &mut Vec<String>) -> bool {
    let Err(problem) = result else { return true };
    problems.push(format!("{section} router `{name}`: {problem}"));
    false
}

/// The service of a router that names none.
fn linked(services: &[&String], instance: &Instance<'_>) -> Result<String, String> {
    match services {
        [] => Ok(instance.service.to_owned()),
        [only] => Ok((*only).clone()),
        several => Err(format!(
            "it cannot be linked automatically with multiple services (`{}`): name one by its label `service`",
            several.iter().map(|name| name.as_str()).collect::<Vec<_>>().join("`, `")
        )),
    }
}
