//! `azuredns`: Azure DNS, as an application (secret, certificate or a federated token) or as the identity of the machine.

use std::time::Duration;

use aws_lc_rs::digest;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use dns_update::jwt::{JwtSignAlgorithm, sign_jwt};
use http::Method;
use pontoon_async_methods::async_methods;
use pontoon_base::clock;
use pontoon_config::encoding::text_of;
use pontoon_upstream::outbound::TokenCache;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use super::api::{Api, FORM, escaped, form, granted, list_at, text_at, within};
use super::variables::{Terms, Variables};
use super::{Records, Txt};

/// For each Azure environment: the prefix of its name, its token endpoint and its resource manager.
const ENVIRONMENTS: [(&str, &str, &str); 3] = [
    ("public", "https://login.microsoftonline.com", "https://management.azure.com"),
    ("china", "https://login.chinacloudapi.cn", "https://management.chinacloudapi.cn"),
    ("usgovernment", "https://login.microsoftonline.us", "https://management.usgovcloudapi.net"),
];
const MACHINE: &str =
    "http://169.254.169.254/metadata/identity/oauth2/token?api-version=2018-02-01";
/// Outside Azure, the metadata service never responds.
const MACHINE_MAX: Duration = Duration::from_secs(3);
const ASSERTION: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

/// The credential of an application.
enum Proof {
    Secret(String),
    /// Certificate and key in PEM.
    Certificate(String),
    /// A token of a platform that is trusted, in a file that changes.
    File(String),
    Token(String),
}

enum Auth {
    Application {
        tenant: String,
        client: String,
        proof: Proof,
    },
    /// A managed identity: the endpoint's URL, including the `?`, and the header that it requires.
    Machine {
        url: String,
        header: (&'static str, String),
        client: Option<String>,
    },
}

impl Auth {
    /// In the order of Azure's own clients, unless `AZURE_AUTH_METHOD` names one.
    fn new(v: &Variables) -> Result<Self, String> {
        let method = v.public("AZURE_AUTH_METHOD").unwrap_or_default().to_ascii_lowercase();
        if !["", "env", "wli", "msi", "oidc"].contains(&&*method) {
            return Err(format!(
                "AZURE_AUTH_METHOD is `{method}`, not one of: env, wli, msi, oidc"
            ));
        }
        let may = |name: &str| method.is_empty() || method == name;
        let secret = || v.optional("AZURE_CLIENT_SECRET").map(Proof::Secret);
        let certificate = || v.content("AZURE_CLIENT_CERTIFICATE_PATH").map(Proof::Certificate);
        let federated = || v.public("AZURE_FEDERATED_TOKEN_FILE").map(Proof::File);
        let from_environment = || {
            let file = v.public("AZURE_OIDC_TOKEN_FILE_PATH").map(Proof::File);
            file.or_else(|| v.optional("AZURE_OIDC_TOKEN").map(Proof::Token))
        };
        let proof = Some(()).filter(|()| may("env")).and_then(|()| secret().or_else(certificate));
        let proof = proof.or_else(|| Some(()).filter(|()| may("wli")).and_then(|()| federated()));
        let proof =
            proof.or_else(|| Some(()).filter(|()| may("oidc")).and_then(|()| from_environment()));
        if let Some(proof) = proof {
            let (tenant, client) = (v.need("AZURE_TENANT_ID"), v.need("AZURE_CLIENT_ID"));
            return Ok(Self::Application { tenant, client, proof });
        }
        match &*method {
            "env" => v.record_missing("AZURE_CLIENT_SECRET or AZURE_CLIENT_CERTIFICATE_PATH"),
            "wli" => v.record_missing("AZURE_FEDERATED_TOKEN_FILE"),
            "oidc" => v.record_missing("AZURE_OIDC_TOKEN or AZURE_OIDC_TOKEN_FILE_PATH"),
            _ => {}
        }
        let client = v.public("AZURE_CLIENT_ID");
        // Azure sets these variables for functions and containers.
        let given = v.public("IDENTITY_ENDPOINT").zip(v.optional("IDENTITY_HEADER"));
        Ok(if let Some((url, secret)) = given {
            let url = format!("{url}?api-version=2019-08-01");
            Self::Machine { url, header: ("x-identity-header", secret), client }
        } else {
            let header = ("metadata", "true".to_owned());
            Self::Machine { url: MACHINE.to_owned(), header, client }
        })
    }
}

struct Azure {
    api: Api,
    authority: String,
    auth: Auth,
    token: TokenCache,
    limit: Duration,
    subscription: Option<String>,
    group: Option<String>,
    filter: Option<String>,
    zone: Option<String>,
    private: bool,
    ttl: u32,
}

pub(super) fn new(v: &Variables, terms: &Terms) -> Result<Box<dyn Records>, String> {
    let name = v.public("AZURE_ENVIRONMENT").unwrap_or_default().to_ascii_lowercase();
    let [public, china, government] = ENVIRONMENTS;
    let (_, authority, server) = match &*name {
        name if name.contains("china") => china,
        name if name.contains("gov") => government,
        _ => public,
    };
    Ok(Box::new(at(server, authority, v, terms)?))
}

fn at(server: &str, authority: &str, v: &Variables, terms: &Terms) -> Result<Azure, String> {
    let authority = v.public("AZURE_AUTHORITY_HOST").unwrap_or_else(|| authority.to_owned());
    Ok(Azure {
        api: Api::new(server, terms.limit, &[]),
        authority: authority.trim_end_matches('/').to_owned(),
        auth: Auth::new(v)?,
        token: TokenCache::default(),
        limit: terms.limit,
        subscription: v.public("AZURE_SUBSCRIPTION_ID"),
        group: v.public("AZURE_RESOURCE_GROUP"),
        filter: v.public("AZURE_SERVICEDISCOVERY_FILTER"),
        zone: v.public("AZURE_ZONE_NAME"),
        private: v.is_true("AZURE_PRIVATE_ZONE"),
        ttl: terms.ttl,
    })
}

/// A token that a certificate signs (RFC 7523 §3), as Entra wants it.
fn assertion(pem: &str, audience: &str, client: &str) -> Result<String, String> {
    let wrong = |why: &str| format!("AZURE_CLIENT_CERTIFICATE_PATH: {why}");
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes());
    let certificate = certificate.map_err(|_error| wrong("there is no certificate in it"))?;
    // The client of the library reads the first block of a text.
    let key = pem.split_inclusive("-----END ").find(|part| part.contains("PRIVATE KEY-----"));
    let key = key.and_then(|part| part.get(part.rfind("-----BEGIN ")?..));
    let key = key.ok_or_else(|| wrong("there is no key in it"))?;
    let kind = key.lines().next().unwrap_or_default().trim_start_matches("-----BEGIN ");
    let key = format!("{key}{kind}\n");
    let print = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &certificate);
    let header = json!({"alg": "RS256", "typ": "JWT", "x5t": BASE64_URL_SAFE_NO_PAD.encode(print)});
    let now = clock::now().as_secs();
    let claims = json!({
        "aud": audience, "iss": client, "sub": client, "jti": format!("{:032x}", rand::random::<u128>()),
        "nbf": now.saturating_sub(60), "exp": now + 600,
    });
    sign_jwt(&header, &claims, &key, JwtSignAlgorithm::Rs256)
        .map_err(|error| wrong(&error.to_string()))
}

impl Azure {
    async fn request_token(&self) -> Result<(String, Duration), String> {
        let server = self.api.base();
        match &self.auth {
            Auth::Machine { url, header: (name, value), client } => {
                let mut url = format!("{url}&resource={}", escaped(&format!("{server}/")));
                if let Some(client) = client {
                    url.push_str("&client_id=");
                    url.push_str(&escaped(client));
                }
                let token_response =
                    Api::new(&url, MACHINE_MAX, &[(name, value)]).without_proxy().get("").await;
                granted(&token_response.map_err(|refused| {
                    let why = String::from(refused);
                    format!("no credentials: set AZURE_TENANT_ID, AZURE_CLIENT_ID and AZURE_CLIENT_SECRET, or give the machine an identity ({why})")
                })?)
            }
            Auth::Application { tenant, client, proof } => {
                let url = format!("{}/{}/oauth2/v2.0/token", self.authority, escaped(tenant));
                let scope = format!("{server}/.default");
                let text = match proof {
                    Proof::Secret(secret) => secret.clone(),
                    Proof::Certificate(pem) => assertion(pem, &url, client)?,
                    Proof::File(path) => {
                        let text = tokio::fs::read(path).await.and_then(|bytes| text_of(&bytes));
                        let text = text.map_err(|error| format!("reading `{path}`: {error}"))?;
                        text.trim().to_owned()
                    }
                    Proof::Token(token) => token.clone(),
                };
                let mut fields = vec![
                    ("grant_type", "client_credentials"),
                    ("client_id", client),
                    ("scope", &scope),
                ];
                if let Proof::Secret(_) = proof {
                    fields.push(("client_secret", &text));
                } else {
                    fields.extend([
                        ("client_assertion_type", ASSERTION),
                        ("client_assertion", &text),
                    ]);
                }
                let api = Api::new(&url, self.limit, &[]);
                let response = api.text(Method::POST, "", FORM, form(&fields)).await?;
                granted(&serde_json::from_str(&response).unwrap_or_default())
            }
        }
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Option<Value>, String> {
        let bearer = format!("Bearer {}", self.token.token(self.request_token()).await?);
        match self.api.json(method, path, &[("authorization", &bearer)], body).await {
            Err(refused) if refused.is_missing() => Ok(None),
            response => Ok(Some(response?)),
        }
    }

    /// The path of the record.
    async fn place(&self, txt: &Txt<'_>) -> Result<String, String> {
        let zone = self.zone.as_deref().unwrap_or(&txt.zone).trim_end_matches('.');
        let (kind, version) = if self.private {
            ("privateDnsZones", "2018-09-01")
        } else {
            ("dnsZones", "2018-05-01")
        };
        let zone_path = match (&self.subscription, &self.group) {
            (Some(subscription), Some(group)) => format!(
                "/subscriptions/{}/resourceGroups/{}/providers/Microsoft.Network/{kind}/{}",
                escaped(subscription),
                escaped(group),
                escaped(zone)
            ),
            _ => self.searched(kind, zone).await?,
        };
        let name = escaped(within(&txt.name, zone));
        Ok(format!("{zone_path}/TXT/{name}?api-version={version}"))
    }

    /// Finds a zone among all that the identity may see.
    async fn searched(&self, kind: &str, zone: &str) -> Result<String, String> {
        let quoted = |text: &str| text.replace(['\'', '\\'], "");
        let mut query = vec![
            "resources".to_owned(),
            format!("where type =~ 'microsoft.network/{}'", kind.to_ascii_lowercase()),
            format!("where name =~ '{}'", quoted(zone)),
        ];
        let places = [("subscriptionId", &self.subscription), ("resourceGroup", &self.group)];
        for (field, value) in places {
            query.extend(value.iter().map(|value| format!("where {field} =~ '{}'", quoted(value))));
        }
        query.extend(self.filter.clone());
        query.push("project id".to_owned());
        let query = query.join(" | ");
        let path = "/providers/Microsoft.ResourceGraph/resources?api-version=2021-03-01";
        let body = json!({"query": query, "options": {"resultFormat": "objectArray"}});
        let found = self.call(Method::POST, path, &body).await?.unwrap_or_default();
        let ids: Vec<&str> = list_at(&found, "/data").map(|one| text_at(one, "/id")).collect();
        match ids[..] {
            [id] => Ok(id.to_owned()),
            [] => Err(format!(
                "zone `{zone}` is not visible: the identity needs the role DNS Zone Contributor for it"
            )),
            _ => Err(format!(
                "there are several zones `{zone}`: select one with AZURE_SUBSCRIPTION_ID and AZURE_RESOURCE_GROUP"
            )),
        }
    }

    async fn change(
        &self,
        txt: &Txt<'_>,
        change: impl Fn(Vec<String>) -> Vec<String>,
    ) -> Result<(), String> {
        let place = self.place(txt).await?;
        let record = self.call(Method::GET, &place, &Value::Null).await?.unwrap_or_default();
        let all = ["/properties/TXTRecords", "/properties/txtRecords"];
        let all = all.iter().flat_map(|place| list_at(&record, place));
        let text =
            |one: &Value| -> String { list_at(one, "/value").filter_map(Value::as_str).collect() };
        let there: Vec<String> = all.map(text).collect();
        let wanted = change(there.clone());
        if wanted == there {
            return Ok(());
        }
        if wanted.is_empty() {
            return self.call(Method::DELETE, &place, &Value::Null).await.map(drop);
        }
        let texts: Vec<Value> = wanted.iter().map(|text| json!({"value": [text]})).collect();
        let body = json!({"properties": {"TTL": self.ttl, "TXTRecords": texts}});
        let done = self.call(Method::PUT, &place, &body).await?;
        done.map(drop).ok_or_else(|| {
            format!("there is no zone `{}`", self.zone.as_ref().unwrap_or(&txt.zone))
        })
    }
}

#[async_methods]
impl Records for Azure {
    fn needs_zone(&self) -> bool {
        self.zone.is_none()
    }

    async fn add(&self, txt: &Txt<'_>) -> Result<(), String> {
        self.change(txt, |mut there| {
            if !there.contains(&txt.value) {
                there.push(txt.value.clone());
            }
            there
        })
        .await
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String> {
        self.change(txt, |there| there.into_iter().filter(|one| *one != txt.value).collect()).await
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Provider, TERMS, change};
    use super::super::variables::testing::environment;
    use super::*;

    const ZONE: &str =
        "/subscriptions/s/resourceGroups/g/providers/Microsoft.Network/dnsZones/zone.test";

    async fn provider() -> Provider {
        Provider::start(|received| {
            let record = format!("{ZONE}/TXT/_acme-challenge.a?api-version=2018-05-01");
            let response = match received.call.split_once(' ')? {
                ("GET", target)
                    if target.starts_with("/token?api-version=2019-08-01&resource=") =>
                {
                    r#"{"access_token":"of-machine","expires_in":"3600"}"#.to_owned()
                }
                ("POST", "/tenant/oauth2/v2.0/token") => {
                    r#"{"access_token":"of-app","expires_in":3600}"#.to_owned()
                }
                ("POST", "/providers/Microsoft.ResourceGraph/resources?api-version=2021-03-01") => {
                    json!({"data": [{"id": ZONE}]}).to_string()
                }
                ("PUT" | "DELETE", target) if target == record => "{}".to_owned(),
                _ => return None,
            };
            Some((200, response))
        })
        .await
    }

    /// Five variables were needed, a secret among them.
    #[tokio::test]
    async fn the_machines_identity_finds_the_zone() {
        let provider = provider().await;
        let endpoint = format!("{}/token", provider.url);
        let variables =
            environment(&[("IDENTITY_ENDPOINT", &endpoint), ("IDENTITY_HEADER", "secret")]);
        let azure = at(&provider.url, "http://127.0.0.1:1", &variables, &TERMS).unwrap();
        change(&azure, true).await.unwrap();
        let received = provider.received();
        assert_eq!(received[0].header("x-identity-header"), "secret");
        assert!(received[1].body.contains("where name =~ 'zone.test'"), "{}", received[1].body);
        let last = received.last().unwrap();
        assert_eq!(last.header("authorization"), "Bearer of-machine");
        let sent: Value = serde_json::from_str(&last.body).unwrap();
        assert_eq!(sent["properties"]["TXTRecords"], json!([{"value": ["value-1"]}]));
    }

    #[tokio::test]
    async fn an_application_may_show_a_secret_a_certificate_or_a_token_of_its_platform() {
        let provider = provider().await;
        let (file, pem) =
            (tempfile::NamedTempFile::new().unwrap(), tempfile::NamedTempFile::new().unwrap());
        std::fs::write(file.path(), "\u{feff}federated\n").unwrap();
        let key =
            rcgen::KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, rcgen::RsaKeySize::_2048)
                .unwrap();
        let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap();
        std::fs::write(pem.path(), certificate.pem() + &key.serialize_pem()).unwrap();
        let common = [
            ("AZURE_AUTHORITY_HOST", &*provider.url),
            ("AZURE_TENANT_ID", "tenant"),
            ("AZURE_CLIENT_ID", "client"),
            ("AZURE_SUBSCRIPTION_ID", "s"),
            ("AZURE_RESOURCE_GROUP", "g"),
        ];
        for (own, sent) in [
            (("AZURE_CLIENT_SECRET", "s-1"), "client_secret=s-1"),
            (
                ("AZURE_FEDERATED_TOKEN_FILE", file.path().to_str().unwrap()),
                "client_assertion=federated",
            ),
            (
                ("AZURE_CLIENT_CERTIFICATE_PATH", pem.path().to_str().unwrap()),
                "client_assertion=ey",
            ),
        ] {
            let variables = environment(&[&common[..], &[own]].concat());
            let azure = at(&provider.url, "http://127.0.0.1:1", &variables, &TERMS).unwrap();
            change(&azure, true).await.unwrap();
            let received = provider.received();
            assert!(received[0].body.contains(sent), "{}", received[0].body);
            assert_eq!(received.last().unwrap().header("authorization"), "Bearer of-app");
        }
    }
}
