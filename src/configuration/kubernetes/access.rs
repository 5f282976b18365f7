//! How the API of a cluster is reached.

use std::error::Error;
use std::path::Path;

use ::http::Uri;
use pontoon_config::value::FileOrContent;
use pontoon_upstream::Options;
use pontoon_upstream::outbound::Route;

use super::client::Client;
use super::connection::Config;
use super::kubeconfig;

/// Where Kubernetes mounts the credentials of a pod.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The options for reaching the API server. The default is the cluster that Pontoon runs in, or the one in the `KUBECONFIG`
/// file.
#[derive(Debug, Clone, Default)]
pub(crate) struct Access {
    pub(crate) endpoint: String,
    pub token: FileOrContent,
    /// File with the authorities of the API's certificate.
    pub authorities: String,
}

impl Access {
    /// Creates a client without connecting. Call it within the runtime that will use the client.
    pub(crate) async fn client(&self) -> Result<Client, String> {
        Box::pin(Client::new(self.config()?)).await.map_err(|error| error.to_string())
    }

    fn config(&self) -> Result<Config, String> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let with_defaults =
            |kube| Config { kube, route: Route::Environment, tls: Options::default() };
        let service = variable("KUBERNETES_SERVICE_HOST").zip(variable("KUBERNETES_SERVICE_PORT"));
        if let Some((host, port)) = service {
            let address = service_address(&host.to_string_lossy(), &port.to_string_lossy());
            let address = if self.endpoint.is_empty() { &address } else { &self.endpoint };
            // `kube::Config::incluster` would also require the file `namespace`.
            let mut config = kube::Config::new(with_scheme(address, true)?);
            config.root_cert_file = Some(format!("{SERVICE_ACCOUNT}/ca.crt").into());
            config.auth_info.token_file = Some(format!("{SERVICE_ACCOUNT}/token"));
            return Ok(with_defaults(config));
        }
        if let Some(file) = variable("KUBECONFIG") {
            let bad = |error| format!("KUBECONFIG {}: {error}", file.display());
            let mut config = kubeconfig::load(&file).map_err(bad)?;
            let over_tls = !config.tls.root_cas.is_empty() || config.tls.insecure_skip_verify;
            config.kube.cluster_url = with_scheme(&config.kube.cluster_url.to_string(), over_tls)?;
            return Ok(config);
        }
        if self.endpoint.is_empty() {
            return Err(
                "`endpoint` is missing: not running in a cluster, and KUBECONFIG is not set"
                    .to_owned(),
            );
        }
        let over_tls = !(self.authorities.is_empty() && self.token.is_empty());
        let mut config = kube::Config::new(with_scheme(&self.endpoint, over_tls)?);
        config.root_cert_file =
            (!self.authorities.is_empty()).then(|| self.authorities.clone().into());
        match self.token.as_str() {
            "" => {}
            path if self.token.is_path() && Path::new(path).is_file() => {
                config.auth_info.token_file = Some(path.to_owned());
            }
            token => config.auth_info.token = Some(token.trim().into()),
        }
        Ok(with_defaults(config))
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

/// The causes of a client error, without repetitions. The error's own message has no detail.
pub(crate) fn causes(error: &dyn Error) -> String {
    let first = error.source().unwrap_or(error);
    let mut text = first.to_string();
    let mut next = first.source();
    while let Some(cause) = next {
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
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
