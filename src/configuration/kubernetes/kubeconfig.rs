//! Reads the current context of a kubeconfig file.
//!
//! See <https://kubernetes.io/docs/reference/config-api/kubeconfig.v1/>.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ::http::header::InvalidHeaderValue;
use ::http::uri::InvalidUri;
use ::http::{HeaderMap, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pontoon_config::value::{FileOrContent, text_of};
use pontoon_upstream::outbound::{Proxy, Route};
use pontoon_upstream::{self as upstream, Certificate};
use serde::Deserialize;
use serde_json::{Value, json};

use super::connection::{Config, pem_of};
use super::credentials::{self, Credentials, Exec, Plugin};

/// The extension of a cluster that is passed to credential plugins.
const EXEC_EXTENSION: &str = "client.authentication.k8s.io/exec";

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("failed to read kubeconfig from '\"{}\"': {source}", .path.display())]
    Read { path: PathBuf, source: std::io::Error },
    /// Only the position: the parser's message would quote lines with credentials.
    #[error("failed to parse kubeconfig YAML: invalid at line {0}")]
    Parse(u64),
    #[error("failed to determine current context")]
    NoCurrentContext,
    #[error("failed to load current context: {0}")]
    UnknownContext(String),
    #[error("failed to load the cluster of context: {0}")]
    UnknownCluster(String),
    #[error("cluster url is missing on selected cluster")]
    NoServer,
    #[error("failed to parse cluster url: {0}")]
    Server(#[from] InvalidUri),
    #[error("failed to load {0}: failed to decode base64 data: {1}")]
    Base64(&'static str, #[source] base64::DecodeError),
    #[error("failed to load {what}: failed to read file '\"{}\"': {source}", .path.display())]
    File { what: &'static str, path: PathBuf, source: std::io::Error },
    #[error("failed to load {0}: no base64 data or file")]
    Missing(&'static str),
    #[error("invalid name in `as` or `as-groups`: {0}")]
    Impersonation(#[from] InvalidHeaderValue),
    #[error(transparent)]
    Credentials(#[from] credentials::Error),
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Document {
    current_context: Option<String>,
    contexts: Option<Vec<Named<Context>>>,
    clusters: Option<Vec<Named<Cluster>>>,
    users: Option<Vec<Named<User>>>,
}

#[derive(Deserialize)]
struct Named<T> {
    name: String,
    #[serde(rename = "context", alias = "cluster", alias = "user", alias = "extension")]
    value: Option<T>,
}

#[derive(Deserialize)]
struct Context {
    cluster: String,
    user: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Cluster {
    server: Option<String>,
    insecure_skip_tls_verify: Option<bool>,
    certificate_authority: Option<String>,
    certificate_authority_data: Option<String>,
    tls_server_name: Option<String>,
    proxy_url: Option<String>,
    extensions: Option<Vec<Named<Value>>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct User {
    username: Option<String>,
    password: Option<String>,
    token: Option<String>,
    #[serde(rename = "tokenFile")]
    token_file: Option<String>,
    client_certificate: Option<String>,
    client_certificate_data: Option<String>,
    client_key: Option<String>,
    client_key_data: Option<String>,
    #[serde(rename = "as")]
    as_name: Option<String>,
    as_groups: Option<Vec<String>>,
    auth_provider: Option<AuthProvider>,
    exec: Option<Exec>,
}

#[derive(Deserialize)]
struct AuthProvider {
    name: String,
    config: Option<BTreeMap<String, String>>,
}

pub(super) fn load(path: &Path) -> Result<Config, Error> {
    let text = std::fs::read(path).and_then(|bytes| text_of(&bytes));
    let text = text.map_err(|source| Error::Read { path: path.to_owned(), source })?;
    parse(&text, path.parent().unwrap_or(path))
}

/// Relative paths start at `directory`.
fn parse(text: &str, directory: &Path) -> Result<Config, Error> {
    let (cluster, user) = current(text)?;
    let route = match cluster.proxy_url.as_deref() {
        None | Some("") => Route::Environment,
        Some(url) => Route::Via(Proxy::new("proxy-url", url).into()),
    };
    let pem = |what, data: &Option<String>, file: &Option<String>| {
        read_pem(what, data.as_deref(), file.as_ref().map(|file| directory.join(file)))
    };
    let Cluster { certificate_authority: file, certificate_authority_data: data, .. } = &cluster;
    let authorities = pem("certificate authority", data, file)?;
    let certificates = match (
        pem("client certificate", &user.client_certificate_data, &user.client_certificate)?,
        pem("client key", &user.client_key_data, &user.client_key)?,
    ) {
        (Some(cert_file), Some(key_file)) => vec![Certificate { cert_file, key_file }],
        (Some(_), None) => return Err(Error::Missing("client key")),
        (None, Some(_)) => return Err(Error::Missing("client certificate")),
        (None, None) => Vec::new(),
    };
    let url = cluster.server.as_ref().ok_or(Error::NoServer)?.parse()?;
    let tls = upstream::Options {
        server_name: cluster.tls_server_name.clone().unwrap_or_default(),
        insecure_skip_verify: cluster.insecure_skip_tls_verify.unwrap_or_default(),
        root_cas: authorities.iter().cloned().collect(),
        certificates,
        ..upstream::Options::default()
    };
    let headers = user.impersonation()?;
    let credentials = user.credentials(directory, cluster.describe(authorities.as_ref()))?;
    Ok(Config { url, route, tls, authorities_file: None, credentials, headers })
}

/// Of several YAML documents, the first that sets a value wins. As in client-go, the user may be missing.
fn current(text: &str) -> Result<(Cluster, User), Error> {
    let documents: Vec<Document> = serde_saphyr::from_multiple(text)
        .map_err(|error| Error::Parse(error.location().map_or(0, |location| location.line())))?;
    let (mut name, mut contexts, mut clusters, mut users) = (None, vec![], vec![], vec![]);
    for document in documents {
        name = name.or(document.current_context);
        contexts.extend(document.contexts.into_iter().flatten());
        clusters.extend(document.clusters.into_iter().flatten());
        users.extend(document.users.into_iter().flatten());
    }
    let name = name.ok_or(Error::NoCurrentContext)?;
    let Context { cluster, user } = find(contexts, &name).ok_or(Error::UnknownContext(name))?;
    let cluster = find(clusters, &cluster).ok_or(Error::UnknownCluster(cluster))?;
    Ok((cluster, user.and_then(|name| find(users, &name)).unwrap_or_default()))
}

fn find<T>(entries: Vec<Named<T>>, name: &str) -> Option<T> {
    entries.into_iter().find(|entry| entry.name == name)?.value
}

/// Inline data has precedence over a file.
fn read_pem(
    what: &'static str,
    data: Option<&str>,
    file: Option<PathBuf>,
) -> Result<Option<FileOrContent>, Error> {
    let bytes = match (data, file) {
        (Some(data), _) => STANDARD.decode(data).map_err(|error| Error::Base64(what, error))?,
        (None, Some(path)) => {
            std::fs::read(&path).map_err(|source| Error::File { what, path, source })?
        }
        (None, None) => return Ok(None),
    };
    Ok(Some(pem_of(&bytes)))
}

impl Cluster {
    /// As `spec.cluster` of an `ExecCredential`.
    fn describe(self, authorities: Option<&FileOrContent>) -> Value {
        let fields = [
            ("server", json!(self.server)),
            ("tls-server-name", json!(self.tls_server_name)),
            ("insecure-skip-tls-verify", json!(self.insecure_skip_tls_verify)),
            ("certificate-authority-data", json!(authorities.map(|pem| STANDARD.encode(&pem.0)))),
            ("config", json!(find(self.extensions.unwrap_or_default(), EXEC_EXTENSION))),
        ];
        fields.into_iter().filter(|(_, value)| !value.is_null()).collect()
    }
}

impl User {
    fn impersonation(&self) -> Result<HeaderMap, InvalidHeaderValue> {
        let mut headers = HeaderMap::new();
        if let Some(name) = &self.as_name {
            headers.append("impersonate-user", HeaderValue::from_str(name)?);
        }
        for group in self.as_groups.iter().flatten() {
            headers.append("impersonate-group", HeaderValue::from_str(group)?);
        }
        Ok(headers)
    }

    fn credentials(
        self,
        directory: &Path,
        cluster: Value,
    ) -> Result<Credentials, credentials::Error> {
        if let Some(AuthProvider { name, config }) = self.auth_provider {
            return Credentials::provider(&name, config.unwrap_or_default());
        }
        if let Some((username, password)) = self.username.zip(self.password) {
            return Credentials::basic(&username, &password);
        }
        if let Some(token) = self.token {
            return Credentials::bearer(&token);
        }
        if let Some(file) = self.token_file {
            return Credentials::file(directory.join(file));
        }
        let Some(mut exec) = self.exec else { return Ok(Credentials::Anonymous) };
        // A bare name is looked up in `PATH`.
        if exec.command.components().count() > 1 {
            exec.command = directory.join(&exec.command);
        }
        Ok(Credentials::Plugin(Box::new(Plugin::Exec(exec, cluster)), None))
    }
}

#[cfg(test)]
mod tests {
    use ::http::Request;

    use super::*;

    fn config(cluster: &str, user: &str) -> Result<Config, Error> {
        let text = format!(
            "apiVersion: v1
current-context: b
contexts:
- {{name: a, context: {{cluster: other}}}}
- {{name: b, context: {{cluster: c, user: u, namespace: x}}}}
clusters:
- {{name: c, cluster: {{server: 'https://api.test', {cluster}}}}}
---
current-context: a
clusters: null
users:
- {{name: u, user: {{{user}}}}}
"
        );
        parse(&text, Path::new("/kube"))
    }

    #[test]
    fn the_current_context_selects_server_and_tls() {
        let cluster = "certificate-authority-data: Y2E=, tls-server-name: name.test";
        let user = "client-certificate-data: Y2VydA==, client-key-data: a2V5, as-groups: [g, h]";
        let Config { url, tls, headers, .. } = config(cluster, user).unwrap();
        assert_eq!(url, "https://api.test/");
        assert_eq!((tls.root_cas[0].as_str(), tls.server_name.as_str()), ("ca", "name.test"));
        assert_eq!(tls.certificates[0].key_file.as_str(), "key");
        assert_eq!(headers.get_all("impersonate-group").iter().count(), 2);
    }

    #[test]
    fn credentials_have_an_order_of_precedence() {
        for (user, expected) in [
            ("", None),
            ("token: t, tokenFile: missing", Some("Bearer t")),
            ("token: t, username: a, password: b", Some("Basic YTpi")),
            ("token: t, auth-provider: {name: oidc, config: {id-token: i}}", Some("Bearer i")),
        ] {
            let request = config("", user).unwrap().credentials.authorize(Request::new(()));
            let header = request.headers().get("authorization");
            assert_eq!(header.map(|header| header.to_str().unwrap()), expected, "{user}");
        }
    }

    #[test]
    fn only_a_command_with_a_slash_is_relative_to_the_file() {
        for (command, expected) in [("aws", "aws"), ("./a", "/kube/a"), ("/bin/a", "/bin/a")] {
            let config = config("", &format!("exec: {{command: {command}, env: null}}")).unwrap();
            let Credentials::Plugin(plugin, _) = config.credentials else { panic!("{command}") };
            let Plugin::Exec(exec, _) = *plugin else { panic!("{command}") };
            assert_eq!(exec.command, Path::new(expected));
        }
    }

    #[test]
    fn what_cannot_work_is_refused() {
        assert!(matches!(config("", "client-key-data: a2V5"), Err(Error::Missing(_))));
        assert!(matches!(parse("", Path::new("")), Err(Error::NoCurrentContext)));
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_a_certificate() {
        let Config { tls, .. } = config("certificate-authority-data: 77u/Y2E=", "").unwrap();
        assert_eq!(tls.root_cas[0].as_str(), "ca");
    }
}
