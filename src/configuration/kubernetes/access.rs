//! How the API of a cluster is reached.

use std::error::Error;
use std::path::{Path, PathBuf};

use ::http::Uri;
use pontoon_config::value::FileOrContent;

use super::client::Client;
use super::connection::{Config, Connection};
use super::credentials::{self, Credentials};
use super::kubeconfig;

/// Where Kubernetes mounts the credentials of a pod.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// What options say of the API. Without any, it is that of the cluster in which we run, or the one that the file in the
/// variable `KUBECONFIG` names.
#[derive(Debug, Clone, Default)]
pub(crate) struct Access {
    pub(crate) endpoint: String,
    pub token: FileOrContent,
    /// File with the authorities of the API's certificate.
    pub authorities: String,
}

impl Access {
    /// A client. It does not connect yet, and must be made within the runtime that uses it.
    pub(crate) async fn client(&self) -> Result<Client, String> {
        let connection = Connection::new(self.config()?).await;
        Ok(Client::new(connection.map_err(|error| error.to_string())?))
    }

    fn config(&self) -> Result<Config, String> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let service = variable("KUBERNETES_SERVICE_HOST").zip(variable("KUBERNETES_SERVICE_PORT"));
        if let Some((host, port)) = service {
            let address = service_address(&host.to_string_lossy(), &port.to_string_lossy());
            let address = if self.endpoint.is_empty() { &address } else { &self.endpoint };
            let account = Path::new(SERVICE_ACCOUNT);
            let token = Credentials::file(account.join("token"));
            return Ok(Config {
                url: with_scheme(address, true)?,
                authorities_file: Some(account.join("ca.crt")),
                credentials: token.map_err(|error| error.to_string())?,
                ..Config::default()
            });
        }
        if let Some(file) = variable("KUBECONFIG") {
            let bad = |error| format!("KUBECONFIG {}: {error}", file.display());
            let mut config = kubeconfig::load(Path::new(&file)).map_err(bad)?;
            let over_tls = !config.tls.root_cas.is_empty() || config.tls.insecure_skip_verify;
            config.url = with_scheme(&config.url.to_string(), over_tls)?;
            return Ok(config);
        }
        if self.endpoint.is_empty() {
            return Err(
                "`endpoint` is missing: not running in a cluster, and KUBECONFIG is not set"
                    .to_owned(),
            );
        }
        let over_tls = !(self.authorities.is_empty() && self.token.is_empty());
        Ok(Config {
            url: with_scheme(&self.endpoint, over_tls)?,
            authorities_file: (!self.authorities.is_empty())
                .then(|| PathBuf::from(&self.authorities)),
            credentials: self.credentials().map_err(|error| error.to_string())?,
            ..Config::default()
        })
    }

    /// A token in a file is read again from time to time.
    fn credentials(&self) -> Result<Credentials, credentials::Error> {
        match self.token.as_str() {
            "" => Ok(Credentials::Anonymous),
            path if self.token.is_path() && Path::new(path).is_file() => {
                Credentials::file(path.into())
            }
            token => Credentials::bearer(token.trim()),
        }
    }
}

/// Kubernetes gives an IPv6 host without brackets.
fn service_address(host: &str, port: &str) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    if port == "443" { host } else { format!("{host}:{port}") }
}

/// The address of an API, which may have no scheme. Then it is `https` where there is something to show or to check.
fn with_scheme(address: &str, over_tls: bool) -> Result<Uri, String> {
    let scheme = match address {
        address if address.contains("://") => "",
        _ if over_tls => "https://",
        _ => "http://",
    };
    let parsed = format!("{scheme}{address}").parse::<Uri>();
    let parsed = parsed.map_err(|error| format!("endpoint: `{address}`: {error}"))?;
    match parsed.scheme_str() {
        Some("http" | "https") => Ok(parsed),
        _ => Err(format!("endpoint: `{address}`: write `https://HOST:PORT`")),
    }
}

/// What led to an error of the client, without what its parts repeat. Its own text says only that there is one.
pub(crate) fn causes(error: &dyn Error) -> String {
    let first = error.source().unwrap_or(error);
    let mut text = first.to_string();
    let mut next = first.source();
    while let Some(cause) = next {
        let said = cause.to_string();
        if !text.contains(&said) {
            text = format!("{text}: {said}");
        }
        next = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_address_may_be_ipv6() {
        assert_eq!(service_address("10.0.0.1", "443"), "10.0.0.1");
        assert_eq!(service_address("fd00::1", "6443"), "[fd00::1]:6443");
    }

    /// The client ended its thread on an address without a scheme.
    #[test]
    fn an_endpoint_needs_no_scheme() {
        for (address, over_tls, wanted) in [
            ("127.0.0.1:6443", true, "https://127.0.0.1:6443/"),
            ("127.0.0.1:8001", false, "http://127.0.0.1:8001/"),
            ("[::1]:6443/", true, "https://[::1]:6443/"),
            ("api.test/k8s", true, "https://api.test/k8s"),
            ("http://api.test", true, "http://api.test/"),
        ] {
            assert_eq!(with_scheme(address, over_tls).unwrap().to_string(), wanted);
        }
        for address in ["", "https://", "/api", "ftp://a.test", "a b"] {
            let error = with_scheme(address, true).unwrap_err();
            assert!(error.starts_with(&format!("endpoint: `{address}`: ")), "{error}");
        }
    }
}
