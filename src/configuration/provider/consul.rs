//! Connection settings for Consul's catalog and key-value store. Unset options fall back to the environment variables of
//! Consul's own clients.

use pontoon_config::value::{ClientTls, Secret, read_text};

use super::agent::{Agent, url};
use super::environment::{Environment, TlsNames};

const TLS: TlsNames = TlsNames {
    ca: "CONSUL_CACERT",
    ca_path: "CONSUL_CAPATH",
    cert: "CONSUL_CLIENT_CERT",
    key: "CONSUL_CLIENT_KEY",
    server_name: "CONSUL_TLS_SERVER_NAME",
};

/// The configured options; an empty one is unset.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Access {
    pub(super) address: String,
    pub(super) scheme: String,
    pub(super) namespace: String,
    pub(super) token: Secret,
    pub(super) password: Option<(String, Secret)>,
    pub(super) tls: Option<ClientTls>,
}

impl Access {
    /// The agent. It does not connect yet; files are read.
    pub(super) fn agent(&self) -> Result<Agent, String> {
        let Self { address, scheme, namespace, token, password, tls } =
            self.completed(&Environment::OWN)?;
        let agent = Agent::new(&url(&address, &scheme), tls.as_ref())?
            .with_secret("x-consul-token", &token)?
            .with("ns", &namespace)
            .with("partition", &Environment::OWN.or("", "CONSUL_PARTITION"));
        match password {
            Some((name, password)) => agent.with_password(&name, &password),
            None => Ok(agent),
        }
    }

    /// Fills unset options from the environment.
    fn completed(&self, environment: &Environment<'_>) -> Result<Self, String> {
        let is_secured = self.tls.is_some() || environment.flag("CONSUL_HTTP_SSL") == Some(true);
        let tls = match &self.tls {
            Some(tls) => tls.clone(),
            None => {
                environment.tls(&TLS, environment.flag("CONSUL_HTTP_SSL_VERIFY") == Some(false))?
            }
        };
        let token = match environment.get("CONSUL_HTTP_TOKEN_FILE") {
            _ if !self.token.is_empty() => self.token.clone(),
            Some(file) => {
                let token = read_text(&file)
                    .map_err(|error| format!("CONSUL_HTTP_TOKEN_FILE: `{file}`: {error}"))?;
                Secret::from(token.trim().to_owned())
            }
            None => Secret::from(environment.or("", "CONSUL_HTTP_TOKEN")),
        };
        let password = || {
            let (name, password) = environment.name_and_password("CONSUL_HTTP_AUTH")?;
            Some((name, Secret::from(password)))
        };
        let or = |text: String, other: &str| if text.is_empty() { other.to_owned() } else { text };
        Ok(Self {
            address: or(environment.or(&self.address, "CONSUL_HTTP_ADDR"), "127.0.0.1:8500"),
            scheme: or(self.scheme.clone(), if is_secured { "https" } else { "http" }),
            namespace: environment.or(&self.namespace, "CONSUL_NAMESPACE"),
            token,
            password: self.password.clone().or_else(password),
            tls: Some(tls),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_set_comes_from_the_environment() {
        let none = Access::default().completed(&Environment(&|_| None)).unwrap();
        assert_eq!((&*none.address, &*none.scheme), ("127.0.0.1:8500", "http"));
        assert!(none.token.is_empty() && none.password.is_none());
        let variables = |name: &str| {
            let value = match name {
                "CONSUL_HTTP_SSL" => "1",
                "CONSUL_HTTP_SSL_VERIFY" => "F",
                "CONSUL_HTTP_AUTH" => "ann:a:b",
                "CONSUL_HTTP_TOKEN_FILE" | "CONSUL_CAPATH" => return None,
                other => other,
            };
            Some(value.to_owned())
        };
        let all = Access::default().completed(&Environment(&variables)).unwrap();
        assert_eq!((&*all.address, &*all.scheme), ("CONSUL_HTTP_ADDR", "https"));
        assert_eq!(
            (all.token.expose(), &*all.namespace),
            ("CONSUL_HTTP_TOKEN", "CONSUL_NAMESPACE")
        );
        assert_eq!(all.password, Some(("ann".to_owned(), Secret::from("a:b".to_owned()))));
        let tls = all.tls.unwrap();
        assert_eq!(
            (tls.ca.as_str(), &*tls.server_name),
            ("CONSUL_CACERT", "CONSUL_TLS_SERVER_NAME")
        );
        assert!(tls.insecure_skip_verify);
        let set = Access {
            address: "here:1".to_owned(),
            scheme: "http".to_owned(),
            namespace: "own".to_owned(),
            token: Secret::from("own".to_owned()),
            password: Some(("me".to_owned(), Secret::default())),
            tls: Some(ClientTls::default()),
        };
        assert_eq!(set.completed(&Environment(&variables)).unwrap(), set, "options count more");
    }

    #[test]
    fn a_token_may_stand_in_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "of-the-file\n").unwrap();
        let path = file.path().display().to_string();
        let variables = |name: &str| match name {
            "CONSUL_HTTP_TOKEN_FILE" => Some(path.clone()),
            "CONSUL_HTTP_TOKEN" => Some("other".to_owned()),
            _ => None,
        };
        let completed = Access::default().completed(&Environment(&variables)).unwrap();
        assert_eq!(completed.token.expose(), "of-the-file");
    }
}
