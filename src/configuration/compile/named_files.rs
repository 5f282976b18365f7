//! Finds file paths where contents are required, because every peer reads what is written through the API.

use std::collections::BTreeMap;

use pontoon_dynamic::{Configuration, Http, Tcp, Tls};
use pontoon_tls::options::CertificateOptions;

use super::source::{Objects, Source};
use super::validation::Fault;

/// A fault for each object in `keys` that has a file path instead of the file's contents.
pub fn named_files(source: &Source, keys: &[&str]) -> Vec<Fault> {
    let mut faults = Vec::new();
    for &key in keys {
        let Some(mut object) = object(source, key) else { continue };
        let mut found = None;
        object.each_file(|_, option, value| {
            // A single user fits on one line, like a path.
            let is_user = option.ends_with("usersFile") && value.as_str().contains(':');
            if found.is_none() && value.is_path() && !is_user {
                found = Some(format!(
                    "`{option}` is a file name: send the file's content instead, which is the same on all peers"
                ));
            }
        });
        let fault = |text: String| Fault { key: key.to_owned(), reason: text.into(), hint: None };
        faults.extend(found.map(fault));
    }
    faults
}

/// The object alone, if it is of a kind that may name files.
fn object(source: &Source, key: &str) -> Option<Configuration> {
    let (kind, name) = key.rsplit_once('/')?;
    let name = percent_encoding::percent_decode_str(name).decode_utf8().ok()?;
    let mut alone = Configuration::default();
    match kind {
        "http/middlewares" => {
            let middlewares = one(&source.middlewares, &name)?;
            alone.http = Some(Http { middlewares, ..Http::default() });
        }
        "http/serversTransports" => {
            let servers_transports = one(&source.transports, &name)?;
            alone.http = Some(Http { servers_transports, ..Http::default() });
        }
        "tcp/serversTransports" => {
            let servers_transports = one(&source.tcp_transports, &name)?;
            alone.tcp = Some(Tcp { servers_transports, ..Tcp::default() });
        }
        "tls/certificates" => {
            let pair = source.tls_certificates.get(&*name)?;
            let certificates = vec![CertificateOptions::clone(pair)];
            alone.tls = Some(Tls { certificates, ..Tls::default() });
        }
        "tls/options" => {
            let options = one(&source.tls_options, &name)?;
            alone.tls = Some(Tls { options, ..Tls::default() });
        }
        "tls/stores" => {
            let stores = one(&source.tls_stores, &name)?;
            alone.tls = Some(Tls { stores, ..Tls::default() });
        }
        _ => return None,
    }
    Some(alone)
}

fn one<T: Clone>(objects: &Objects<T>, name: &str) -> Option<BTreeMap<String, T>> {
    let object = objects.get(name)?;
    Some(BTreeMap::from([(name.to_owned(), T::clone(object))]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_for_a_file_wants_its_content() {
        let pem = r#""-----BEGIN CERTIFICATE-----\nMA==\n-----END CERTIFICATE-----""#;
        for (key, object) in [
            ("http/serversTransports/a", r#"{"rootCAs":[FILE]}"#),
            ("http/serversTransports/a", r#"{"certificates":[{"certFile":FILE}]}"#),
            ("http/middlewares/a", r#"{"forwardAuth":{"address":"http://a","tls":{"ca":FILE}}}"#),
            ("tcp/serversTransports/a", r#"{"tls":{"rootCAs":[FILE]}}"#),
            ("tls/certificates/000000", r#"{"certFile":FILE}"#),
            ("tls/options/a%2Fb", r#"{"clientAuth":{"caFiles":[FILE]}}"#),
            ("tls/stores/default", r#"{"defaultCertificate":{"certFile":FILE}}"#),
        ] {
            for (file, count) in [(r#""/etc/ca.pem""#, 1), (pem, 0)] {
                let object = object.replace("FILE", file);
                let source = Source::default().with([(key, Some(object.as_bytes()))]);
                let faults = named_files(&source, &[key]);
                assert_eq!(faults.len(), count, "{key} {object}: {faults:?} {:?}", source.errors);
            }
        }
    }

    #[test]
    fn a_single_user_is_no_file() {
        let key = "http/middlewares/staff";
        for (users, count) in [("ann:{SHA}xO2etOilyqtV8o1RvvnmkeBx7QI=", 0), ("/etc/users", 1)] {
            let object = format!(r#"{{"basicAuth":{{"usersFile":"{users}"}}}}"#);
            let source = Source::default().with([(key, Some(object.as_bytes()))]);
            assert_eq!(named_files(&source, &[key]).len(), count, "{users}");
        }
    }
}
