//! Consul Connect: mutual TLS with certificates that Consul issues.
//!
//! As in Traefik v3. Pontoon is a service without a sidecar: it fetches its certificate from Consul, and verifies servers
//! against Consul's CAs and their service identity.

use std::sync::atomic::{AtomicBool, Ordering};

use pontoon_config::value::FileOrContent;
use pontoon_dynamic::Configuration;
use serde::Deserialize;
use tracing::error;

use crate::agent::{Agent, Error, Place};
use crate::labels::normalized;

const ROOTS: &str = "/v1/agent/connect/ca/roots";
const LEAF: &str = "/v1/agent/connect/ca/leaf/";

/// The endpoints to watch for changes.
pub(super) fn places(service: &str) -> [Place; 2] {
    [Place::new(ROOTS), Place::new(format!("{LEAF}{service}"))]
}

/// Our Connect certificate, and the trusted CAs.
pub(super) struct Identity {
    trust_domain: String,
    roots: Vec<FileOrContent>,
    certificate: FileOrContent,
    key: FileOrContent,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Roots {
    trust_domain: String,
    roots: Vec<Root>,
}

#[derive(Deserialize)]
struct Root {
    #[serde(rename = "RootCert")]
    certificate: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Leaf {
    #[serde(rename = "CertPEM")]
    certificate: String,
    #[serde(rename = "PrivateKeyPEM")]
    key: String,
}

impl Identity {
    /// Fetches the certificate of `service`, which need not be registered.
    pub(super) async fn fetch(agent: &Agent, service: &str) -> Result<Self, Error> {
        let roots: Roots = agent.get(ROOTS).await?.found.unwrap_or_default();
        let leaf: Leaf = agent.get(&format!("{LEAF}{service}")).await?.found.unwrap_or_default();
        Ok(Self {
            trust_domain: roots.trust_domain,
            roots: roots.roots.into_iter().map(|root| FileOrContent(root.certificate)).collect(),
            certificate: FileOrContent(leaf.certificate),
            key: FileOrContent(leaf.key),
        })
    }

    /// False where Consul gave no certificate, or no key for it.
    fn has_certificate(&self) -> bool {
        !self.certificate.0.is_empty() && !self.key.0.is_empty()
    }

    /// The TLS settings for a service's servers.
    pub(super) fn towards(&self, namespace: &str, datacenter: &str, service: &str) -> Secured {
        Secured {
            name: normalized(&format!("tls-{namespace}-{datacenter}-{service}")),
            server_name: format!("{namespace}-{datacenter}-{service}"),
            uri: format!(
                "spiffe://{}/ns/{namespace}/dc/{datacenter}/svc/{service}",
                self.trust_domain
            ),
            roots: self.roots.clone(),
            certificate: self.certificate.clone(),
            key: self.key.clone(),
        }
    }
}

/// Whether our certificate was missing at the last refresh.
#[derive(Default)]
pub(super) struct MissingCertificate(AtomicBool);

impl MissingCertificate {
    /// Logs that `identity` has no certificate, once until it has had one again. True if it logged.
    pub(super) fn report(&self, provider: &str, service: &str, identity: &Identity) -> bool {
        let is_missing = !identity.has_certificate();
        let was_missing = self.0.swap(is_missing, Ordering::Relaxed);
        let is_news = is_missing && !was_missing;
        if is_news {
            error!(
                provider,
                service,
                "no certificate from Consul Connect, so its servers cannot be reached: check `serviceName`"
            );
        }
        is_news
    }
}

/// The transport to servers of one service.
#[derive(Debug, PartialEq)]
pub(crate) struct Secured {
    name: String,
    server_name: String,
    /// The identity that servers must present.
    uri: String,
    roots: Vec<FileOrContent>,
    certificate: FileOrContent,
    key: FileOrContent,
}

impl Secured {
    /// Has the servers of an instance reached through this transport.
    pub(crate) fn apply(&self, configuration: &mut Configuration) {
        if let Some(http) = &mut configuration.http {
            for balancer in http.services.values_mut().filter_map(|one| one.load_balancer.as_mut())
            {
                balancer.servers_transport.clone_from(&self.name);
                for server in &mut *balancer.servers {
                    if let Some(rest) = server.url.strip_prefix("http://") {
                        server.url = format!("https://{rest}");
                    }
                }
            }
            let transport = http.servers_transports.entry(self.name.clone()).or_default();
            transport.server_name.clone_from(&self.server_name);
            // Names of hosts do not matter: the chain and the identity are verified.
            transport.insecure_skip_verify = true;
            transport.peer_cert_uri.clone_from(&self.uri);
            transport.root_cas.clone_from(&self.roots);
            transport.certificates.push(Default::default());
            if let Some(pair) = transport.certificates.last_mut() {
                pair.cert_file.clone_from(&self.certificate);
                pair.key_file.clone_from(&self.key);
            }
        }
        if let Some(tcp) = &mut configuration.tcp {
            for balancer in tcp.services.values_mut().filter_map(|one| one.load_balancer.as_mut()) {
                balancer.servers_transport.clone_from(&self.name);
                balancer.servers.iter_mut().for_each(|server| server.tls = true);
            }
            let transport = tcp.servers_transports.entry(self.name.clone()).or_default();
            let tls = transport.tls.get_or_insert_default();
            tls.server_name.clone_from(&self.server_name);
            tls.insecure_skip_verify = true;
            tls.peer_cert_uri.clone_from(&self.uri);
            tls.root_cas.clone_from(&self.roots);
            tls.certificates.push(Default::default());
            if let Some(pair) = tls.certificates.last_mut() {
                pair.cert_file.clone_from(&self.certificate);
                pair.key_file.clone_from(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_certificate_is_reported_once_each_time_that_it_goes() {
        let missing = MissingCertificate::default();
        let is_reported = |certificate: &str, key: &str| {
            let identity = Identity {
                trust_domain: "1.consul".to_owned(),
                roots: Vec::new(),
                certificate: FileOrContent(certificate.to_owned()),
                key: FileOrContent(key.to_owned()),
            };
            missing.report("consulcatalog", "edge", &identity)
        };
        assert!(is_reported("", ""));
        assert!(!is_reported("", ""), "not at every look");
        assert!(!is_reported("leaf", "key"));
        assert!(is_reported("leaf", ""), "it is of no use without its key");
    }

    #[test]
    fn servers_are_reached_as_those_that_they_must_be() {
        let pem = |text: &str| FileOrContent(format!("-----BEGIN {text}"));
        let identity = Identity {
            trust_domain: "1.consul".to_owned(),
            roots: vec![pem("root")],
            certificate: pem("leaf"),
            key: pem("key"),
        };
        let mut configuration = Configuration::default();
        let http = configuration.http.get_or_insert_default();
        let service = http.services.entry("web".to_owned()).or_default();
        let balancer = service.load_balancer.get_or_insert_default();
        balancer.servers.push(Default::default());
        balancer.servers[0].url = "http://10.0.0.1:80".to_owned();
        let tcp = configuration.tcp.get_or_insert_default();
        let service = tcp.services.entry("db".to_owned()).or_default();
        service.load_balancer.get_or_insert_default().servers.push(Default::default());
        identity.towards("default", "dc1", "my web").apply(&mut configuration);
        let all = serde_json::to_value(configuration).unwrap();
        let name = "tls-default-dc1-my-web";
        let balancer = &all["http"]["services"]["web"]["loadBalancer"];
        assert_eq!(balancer["serversTransport"], name);
        assert_eq!(balancer["servers"][0]["url"], "https://10.0.0.1:80");
        let transport = &all["http"]["serversTransports"][name];
        assert_eq!(transport["peerCertURI"], "spiffe://1.consul/ns/default/dc/dc1/svc/my web");
        assert_eq!(transport["certificates"][0]["keyFile"], "-----BEGIN key");
        let tcp = &all["tcp"];
        assert_eq!(tcp["services"]["db"]["loadBalancer"]["servers"][0]["tls"], true);
        assert_eq!(tcp["serversTransports"][name]["tls"]["rootCAs"][0], "-----BEGIN root");
    }
}
