//! The provider `rfc2136`: dynamic updates (RFC 2136), which are signed if there is a TSIG key.
//!
//! lego, the ACME library that Traefik uses, has renamed this provider to `dnsupdate`. So the names of its environment
//! variables may begin with `DNSUPDATE_` or with `RFC2136_`.
//!
//! This file adds and removes the TXT record of a DNS-01 challenge.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dns_update::{DnsUpdater, TsigAlgorithm};
use hickory_proto::op::{Message, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{Name, RData, Record, RecordSet};
use pontoon_async_methods::async_methods;

use super::library::LibraryClient;
use super::query::{NameServers, send};
use super::variables::{ClientSettings, EnvVariables};
use super::{ChallengeRecord, TxtRecordClient};

/// Returns the current and the former name of a variable.
fn variable_names(name: &str) -> [String; 2] {
    ["DNSUPDATE", "RFC2136"].map(|prefix| format!("{prefix}_{name}"))
}

/// Reads an optional variable that is not secret, under either name.
fn variable(variables: &EnvVariables, name: &str) -> Option<String> {
    variable_names(name).iter().find_map(|name| variables.optional_public(name))
}

/// The server that receives updates. It is also asked which zone a name belongs to, so updates work even if the public
/// DNS does not delegate that zone to it.
pub(super) fn name_server(variables: &EnvVariables) -> Option<String> {
    variable(variables, "NAMESERVER")
}

/// The server that receives updates, and the key that signs them.
pub(super) struct Settings {
    pub(super) server: String,
    pub(super) key: Option<DecodedKey>,
}

/// A TSIG key that is ready for signing.
pub(super) struct DecodedKey {
    pub(super) name: String,
    pub(super) secret: Vec<u8>,
    pub(super) algorithm: TsigAlgorithm,
}

impl Settings {
    pub(super) fn read(variables: &EnvVariables) -> Result<Self, String> {
        let [current_name, former_name] = variable_names("NAMESERVER");
        let servers =
            NameServers::new(&[variables.first_required_public(&[&current_name, &former_name])])?;
        let server = servers.servers().first().cloned().unwrap_or_default();
        let file = variable_names("TSIG_FILE").iter().find_map(|name| variables.file_content(name));
        let key = if let Some(text) = file {
            Some(key_from_file(&text).ok_or("DNSUPDATE_TSIG_FILE is not what tsig-keygen writes")?)
        } else {
            key_from_variables(variables)?
        };
        let Some(key) = key else { return Ok(Self { server, key: None }) };
        let secret = BASE64_STANDARD.decode(key.secret.trim());
        let secret = secret.map_err(|_error| "DNSUPDATE_TSIG_SECRET is not base64".to_owned())?;
        let algorithm = algorithm(&key.algorithm)?;
        Ok(Self { server, key: Some(DecodedKey { name: key.name, secret, algorithm }) })
    }
}

/// Builds the client. Signed updates are sent by the `dns-update` crate, and unsigned ones by [`Unsigned`].
pub(super) fn new(
    variables: &EnvVariables,
    settings: &ClientSettings,
) -> Result<Box<dyn TxtRecordClient>, String> {
    let Settings { server, key } = Settings::read(variables)?;
    let Some(key) = key else { return Ok(Box::new(Unsigned { server, ttl: settings.ttl })) };
    let address = std::net::ToSocketAddrs::to_socket_addrs(&server);
    let address = address.ok().and_then(|mut addresses| addresses.next());
    let address =
        address.ok_or_else(|| format!("DNSUPDATE_NAMESERVER `{server}` has no address"))?;
    let updater = DnsUpdater::new_rfc2136_tsig(
        format!("tcp://{address}"),
        key.name,
        key.secret,
        key.algorithm,
    );
    let updater = updater.map_err(|error| error.to_string())?;
    Ok(Box::new(LibraryClient::new(updater, settings.ttl)))
}

/// A TSIG key as it is configured, with its secret in Base64.
struct Key {
    name: String,
    secret: String,
    algorithm: String,
}

fn key_from_variables(variables: &EnvVariables) -> Result<Option<Key>, String> {
    let secret = variable_names("TSIG_SECRET").iter().find_map(|name| variables.optional(name));
    match (variable(variables, "TSIG_KEY"), secret) {
        (None, None) => Ok(None),
        (Some(name), Some(secret)) => {
            let algorithm = variable(variables, "TSIG_ALGORITHM");
            let algorithm = algorithm.unwrap_or_else(|| "hmac-sha1".to_owned());
            Ok(Some(Key { name, secret, algorithm }))
        }
        (None, Some(_)) => {
            Err("DNSUPDATE_TSIG_SECRET needs DNSUPDATE_TSIG_KEY, its name".to_owned())
        }
        (Some(_), None) => Err("DNSUPDATE_TSIG_KEY needs DNSUPDATE_TSIG_SECRET".to_owned()),
    }
}

fn algorithm(name: &str) -> Result<TsigAlgorithm, String> {
    match name.trim_end_matches('.') {
        "hmac-sha1" => Ok(TsigAlgorithm::HmacSha1),
        "hmac-sha224" => Ok(TsigAlgorithm::HmacSha224),
        "hmac-sha256" => Ok(TsigAlgorithm::HmacSha256),
        "hmac-sha384" => Ok(TsigAlgorithm::HmacSha384),
        "hmac-sha512" => Ok(TsigAlgorithm::HmacSha512),
        other => Err(format!(
            "DNSUPDATE_TSIG_ALGORITHM is `{other}`, not one of: hmac-sha1, hmac-sha224, hmac-sha256, hmac-sha384, hmac-sha512"
        )),
    }
}

/// Parses the output of `tsig-keygen`: `key "NAME" { algorithm NAME; secret "BASE64"; };`.
fn key_from_file(text: &str) -> Option<Key> {
    let (_, rest) = text.split_once("key ")?;
    let (name, rest) = rest.split_once('{')?;
    let unquoted = |text: &str| text.trim().trim_matches('"').to_owned();
    let value = |key: &str| {
        let statements = rest.split('}').next()?.split(';');
        statements.map(str::trim).find_map(|statement| statement.strip_prefix(key)).map(unquoted)
    };
    Some(Key { name: unquoted(name), secret: value("secret ")?, algorithm: value("algorithm ")? })
}

/// Sends unsigned updates, for servers that authorize them by the sender's address.
struct Unsigned {
    server: String,
    ttl: u32,
}

impl Unsigned {
    /// Sends the update that `build_message` builds from the record and its zone.
    async fn change(
        &self,
        txt: &ChallengeRecord<'_>,
        build_message: fn(RecordSet, Name) -> Message,
    ) -> Result<(), String> {
        let parse = |text: &str| Name::from_ascii(text).map_err(|error| error.to_string());
        let zone = parse(&txt.zone)?;
        let name = parse(&txt.name)?;
        if !zone.zone_of(&name) {
            return Err(format!("it is not in the zone `{zone}`"));
        }
        let value = TXT::try_from(txt.value.clone()).map_err(|error| error.to_string())?;
        let data = RData::TXT(value);
        let message =
            build_message(RecordSet::from(Record::from_rdata(name, self.ttl, data)), zone);
        match send(&self.server, &message).await?.metadata.response_code {
            ResponseCode::NoError => Ok(()),
            code => Err(format!("{} returned {code}", self.server)),
        }
    }
}

#[async_methods]
impl TxtRecordClient for Unsigned {
    async fn add(&self, txt: &ChallengeRecord<'_>) -> Result<(), String> {
        self.change(txt, |record, zone| {
            let must_exist = false;
            let use_edns = false;
            update_message::append(record, zone, must_exist, use_edns)
        })
        .await
    }

    async fn remove(&self, txt: &ChallengeRecord<'_>) -> Result<(), String> {
        self.change(txt, |record, zone| {
            let use_edns = false;
            update_message::delete_by_rdata(record, zone, use_edns)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_as_tsig_keygen_writes_it() {
        let text = "key \"k1.test\" {\n\talgorithm hmac-sha256;\n\tsecret \"c2VjcmV0\";\n};\n";
        let key = key_from_file(text).unwrap();
        assert_eq!(
            (&*key.name, &*key.algorithm, &*key.secret),
            ("k1.test", "hmac-sha256", "c2VjcmV0")
        );
        assert!(key_from_file("c2VjcmV0").is_none());
    }
}
