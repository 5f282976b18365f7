//! The provider `loopia`, whose API is XML-RPC.
//!
//! This file adds and removes the TXT record of a DNS-01 challenge.

use std::fmt::Write as _;

use http::Method;
use pontoon_async_methods::async_methods;
use quick_xml::escape::escape;

use super::api::{Api, relative_name};
use super::variables::{ClientSettings, EnvVariables};
use super::xml::Element;
use super::{ChallengeRecord, TxtRecordClient};

const SERVER: &str = "https://api.loopia.se/RPCSERV";

struct Loopia {
    api: Api,
    user: String,
    password: String,
    ttl: u32,
}

pub(super) fn new(variables: &EnvVariables, settings: &ClientSettings) -> Box<dyn TxtRecordClient> {
    let server = variables.optional_public("LOOPIA_API_URL").unwrap_or_else(|| SERVER.to_owned());
    Box::new(Loopia {
        api: Api::new(&server, settings.timeout, &[]),
        user: variables.required("LOOPIA_API_USER"),
        password: variables.required("LOOPIA_API_PASSWORD"),
        ttl: settings.ttl,
    })
}

/// Encodes `text` as an XML-RPC string value.
fn xml_string(text: &str) -> String {
    format!("<value><string>{}</string></value>", escape(text))
}

impl Loopia {
    /// Calls `method` with the credentials, the zone and the record's relative name. `extra` is one more parameter in
    /// XML, or empty.
    async fn call(
        &self,
        method: &str,
        txt: &ChallengeRecord<'_>,
        extra: &str,
    ) -> Result<Element, String> {
        let zone = txt.zone.trim_end_matches('.');
        let mut parameters = String::new();
        for text in [&*self.user, &*self.password, zone, relative_name(&txt.name, zone)] {
            write!(parameters, "<param>{}</param>", xml_string(text))
                .map_err(|error| error.to_string())?;
        }
        if !extra.is_empty() {
            parameters.extend(["<param>", extra, "</param>"]);
        }
        let body = format!(
            "<?xml version=\"1.0\"?><methodCall><methodName>{method}</methodName><params>{parameters}</params></methodCall>"
        );
        let response = self.api.text(Method::POST, "", "text/xml", body).await?;
        let response = Element::parse(&response)?;
        match response.find("fault") {
            Some(fault) => {
                let reason = fault.map_value("name", "faultString").map(Element::first_text);
                Err(format!("{method}: {}", reason.unwrap_or_default()))
            }
            None => Ok(response),
        }
    }

    /// Calls a method that returns `OK` on success, and an error code otherwise.
    async fn call_expecting_ok(
        &self,
        method: &str,
        txt: &ChallengeRecord<'_>,
        extra: &str,
    ) -> Result<(), String> {
        let response = self.call(method, txt, extra).await?;
        match response.first_text() {
            "OK" => Ok(()),
            other => Err(format!("{method}: {other}")),
        }
    }
}

#[async_methods]
impl TxtRecordClient for Loopia {
    async fn add(&self, txt: &ChallengeRecord<'_>) -> Result<(), String> {
        let member =
            |name: &str, value: String| format!("<member><name>{name}</name>{value}</member>");
        let int = |number: u32| format!("<value><int>{number}</int></value>");
        let record = [
            member("type", xml_string("TXT")),
            member("ttl", int(self.ttl)),
            member("priority", int(0)),
            member("rdata", xml_string(&txt.value)),
            member("record_id", int(0)),
        ];
        let record = format!("<value><struct>{}</struct></value>", record.concat());
        self.call_expecting_ok("addZoneRecord", txt, &record).await
    }

    async fn remove(&self, txt: &ChallengeRecord<'_>) -> Result<(), String> {
        let response = self.call("getZoneRecords", txt, "").await?;
        let records: Vec<&Element> =
            response.descendants().into_iter().filter(|element| element.name == "struct").collect();
        let mut remaining = records.len();
        for record in &records {
            let text =
                |name: &str| record.map_value("name", name).map_or_default(Element::first_text);
            if text("rdata").trim_matches('"') == txt.value {
                let id = format!("<value><int>{}</int></value>", escape(text("record_id")));
                self.call_expecting_ok("removeZoneRecord", txt, &id).await?;
                remaining -= 1;
            }
        }
        // A subdomain is an object of its own, which would remain after its last record.
        if remaining == 0 && !records.is_empty() {
            self.call_expecting_ok("removeSubdomain", txt, "").await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Provider, change, records};

    #[tokio::test]
    async fn a_record_goes_and_its_name_with_it() {
        let provider = Provider::start(|received| {
            let value = if received.body.contains("getZoneRecords") {
                "<array><data><value><struct><member><name>rdata</name><value><string>value-1</string></value></member>\
                 <member><name>record_id</name><value><int>42</int></value></member></struct></value></data></array>"
            } else {
                "<string>OK</string>"
            };
            let response = format!("<?xml version=\"1.0\"?><methodResponse><params><param><value>{value}</value></param></params></methodResponse>");
            Some((200, response))
        })
        .await;
        let variables = [
            ("LOOPIA_API_URL", &*provider.url),
            ("LOOPIA_API_USER", "u"),
            ("LOOPIA_API_PASSWORD", "a<b"),
        ];
        let records = records("loopia", &variables);
        change(&*records, true).await.unwrap();
        let added = provider.received().remove(0).body;
        for part in [
            "<methodName>addZoneRecord<",
            "<string>a&lt;b<",
            "<string>zone.test<",
            "<string>_acme-challenge.a<",
            "<name>rdata</name><value><string>value-1<",
        ] {
            assert!(added.contains(part), "{part} in {added}");
        }
        change(&*records, false).await.unwrap();
        let received = provider.received();
        assert!(received[1].body.contains("<methodName>removeZoneRecord<"));
        assert!(received[1].body.contains("<int>42<"));
        assert!(received[2].body.contains("<methodName>removeSubdomain<"));
    }
}
