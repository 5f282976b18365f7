//! `loopia`: an API in XML-RPC.

use std::fmt::Write as _;

use http::Method;
use pontoon_async_methods::async_methods;
use quick_xml::escape::escape;

use super::api::{Api, within};
use super::variables::{Terms, Variables};
use super::xml::Element;
use super::{Records, Txt};

const SERVER: &str = "https://api.loopia.se/RPCSERV";

struct Loopia {
    api: Api,
    user: String,
    password: String,
    ttl: u32,
}

pub(super) fn new(v: &Variables, terms: &Terms) -> Box<dyn Records> {
    let server = v.public("LOOPIA_API_URL").unwrap_or_else(|| SERVER.to_owned());
    Box::new(Loopia {
        api: Api::new(&server, terms.limit, &[]),
        user: v.need("LOOPIA_API_USER"),
        password: v.need("LOOPIA_API_PASSWORD"),
        ttl: terms.ttl,
    })
}

fn string(text: &str) -> String {
    format!("<value><string>{}</string></value>", escape(text))
}

impl Loopia {
    /// Calls a method for the name of a record; `more` is a parameter in XML.
    async fn call(&self, method: &str, txt: &Txt<'_>, more: &str) -> Result<Element, String> {
        let zone = txt.zone.trim_end_matches('.');
        let mut parameters = String::new();
        for text in [&*self.user, &*self.password, zone, within(&txt.name, zone)] {
            write!(parameters, "<param>{}</param>", string(text))
                .map_err(|error| error.to_string())?;
        }
        if !more.is_empty() {
            parameters.extend(["<param>", more, "</param>"]);
        }
        let body = format!(
            "<?xml version=\"1.0\"?><methodCall><methodName>{method}</methodName><params>{parameters}</params></methodCall>"
        );
        let response = self.api.text(Method::POST, "", "text/xml", body).await?;
        let response = Element::parse(&response)?;
        match response.find("fault") {
            Some(fault) => {
                let why = fault.value("name", "faultString").map(Element::inner);
                Err(format!("{method}: {}", why.unwrap_or_default()))
            }
            None => Ok(response),
        }
    }

    async fn done(&self, method: &str, txt: &Txt<'_>, more: &str) -> Result<(), String> {
        let response = self.call(method, txt, more).await?;
        match response.inner() {
            "OK" => Ok(()),
            other => Err(format!("{method}: {other}")),
        }
    }
}

#[async_methods]
impl Records for Loopia {
    async fn add(&self, txt: &Txt<'_>) -> Result<(), String> {
        let member =
            |name: &str, value: String| format!("<member><name>{name}</name>{value}</member>");
        let int = |number: u32| format!("<value><int>{number}</int></value>");
        let record = [
            member("type", string("TXT")),
            member("ttl", int(self.ttl)),
            member("priority", int(0)),
            member("rdata", string(&txt.value)),
            member("record_id", int(0)),
        ];
        let record = format!("<value><struct>{}</struct></value>", record.concat());
        self.done("addZoneRecord", txt, &record).await
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String> {
        let response = self.call("getZoneRecords", txt, "").await?;
        let records: Vec<&Element> =
            response.all().into_iter().filter(|one| one.name == "struct").collect();
        let mut left = records.len();
        for record in &records {
            let text =
                |name: &str| record.value("name", name).map(Element::inner).unwrap_or_default();
            if text("rdata").trim_matches('"') == txt.value {
                let id = format!("<value><int>{}</int></value>", escape(text("record_id")));
                self.done("removeZoneRecord", txt, &id).await?;
                left -= 1;
            }
        }
        // The name itself stays as an object of its own.
        if left == 0 && !records.is_empty() {
            self.done("removeSubdomain", txt, "").await?;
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
