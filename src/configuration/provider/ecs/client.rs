//! The AWS client: ECS for tasks, and EC2 and Systems Manager for their machines.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use pontoon_aws::{self as aws, Credentials, Keys, Service};
use pontoon_base::waits::capped;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::options::Ecs;

/// The timeout of one call, including retries.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
/// Pages of one list.
const PAGES_MAX: usize = 1000;

/// Why a request to AWS failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Credentials(#[from] aws::Error),
    #[error("{call}: {source}")]
    Call { call: &'static str, source: aws::Error },
    #[error("{call}: returned {status}: {message}")]
    Status { call: &'static str, status: StatusCode, message: String },
    #[error("{call}: no response within {TIMEOUT:?}")]
    Timeout { call: &'static str },
    #[error("{call}: invalid response: {problem}")]
    Response { call: &'static str, problem: String },
}

/// The services of one region.
pub(super) struct Client {
    region: String,
    credentials: Credentials,
    ecs: Service,
    ec2: Service,
    ssm: Service,
}

/// An instance of EC2, or a machine elsewhere.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Machine {
    pub(super) id: String,
    pub(super) address: String,
    pub(super) runs: bool,
}

/// The body of a call, and the headers that describe it.
struct Payload {
    content_type: &'static str,
    /// `X-Amz-Target`: the operation, where the body does not name it.
    target: Option<HeaderValue>,
    body: Bytes,
}

impl Client {
    /// Determines the region. Credentials are fetched later.
    pub(super) async fn new(options: &Ecs) -> Result<Self, Error> {
        let region = aws::region(&options.region).await?;
        let service = |name| Service::new(name, &region);
        let (ecs, ec2, ssm) = (service("ecs")?, service("ec2")?, service("ssm")?);
        let own = (!options.access_key_id.is_empty()).then(|| Keys {
            id: options.access_key_id.clone(),
            secret: options.secret_access_key.clone(),
            ..Keys::default()
        });
        Ok(Self { credentials: Credentials::new(own), ecs, ec2, ssm, region })
    }

    /// Calls ECS.
    pub(super) async fn ecs<T: DeserializeOwned>(
        &self,
        call: &'static str,
        input: &Value,
    ) -> Result<T, Error> {
        self.json(&self.ecs, call, "AmazonEC2ContainerServiceV20141113", input).await
    }

    /// Calls ECS for a list that comes in pages; `field` has its elements.
    pub(super) async fn ecs_list(
        &self,
        call: &'static str,
        field: &str,
        mut input: Value,
    ) -> Result<Vec<String>, Error> {
        let mut all = Vec::new();
        for _ in 0..PAGES_MAX {
            let mut page: Value = self.ecs(call, &input).await?;
            let missing = || Error::Response { call, problem: format!("it has no `{field}`") };
            let elements = page.get(field).and_then(Value::as_array).ok_or_else(missing)?.iter();
            all.extend(elements.filter_map(Value::as_str).map(str::to_owned));
            match page.get_mut("nextToken").map(Value::take) {
                Some(Value::String(next)) => set_page_token(&mut input, "nextToken", next),
                _ => break,
            }
        }
        Ok(all)
    }

    /// Instances of EC2.
    pub(super) async fn instances(&self, ids: &[&str]) -> Result<Vec<Machine>, Error> {
        const CALL: &str = "DescribeInstances";
        let ids = ids.iter().enumerate();
        let ids: Vec<String> = ids.map(|(i, id)| format!("&InstanceId.{}={id}", i + 1)).collect();
        let body = format!("Action={CALL}&Version=2016-11-15{}", ids.concat());
        let form = "application/x-www-form-urlencoded; charset=utf-8";
        let payload = Payload { content_type: form, target: None, body: body.into() };
        let text = self.send(&self.ec2, CALL, payload).await?;
        read_instances(&text)
            .map_err(|error| Error::Response { call: CALL, problem: error.to_string() })
    }

    /// Machines that Systems Manager knows, outside of EC2.
    pub(super) async fn managed(&self, ids: &[&str]) -> Result<Vec<Machine>, Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Page {
            #[serde(default)]
            instance_information_list: Vec<Information>,
            next_token: Option<String>,
        }
        #[derive(Deserialize)]
        struct Information {
            #[serde(rename = "InstanceId")]
            id: String,
            #[serde(rename = "IPAddress", default)]
            address: String,
        }
        let mut input = json!({"Filters": [{"Key": "InstanceIds", "Values": ids}]});
        let mut all = Vec::new();
        for _ in 0..PAGES_MAX {
            let call = "DescribeInstanceInformation";
            let page: Page = self.json(&self.ssm, call, "AmazonSSM", &input).await?;
            all.extend(page.instance_information_list.into_iter().map(|one| Machine {
                id: one.id,
                address: one.address,
                runs: true,
            }));
            match page.next_token.filter(|next| !next.is_empty()) {
                Some(next) => set_page_token(&mut input, "NextToken", next),
                None => break,
            }
        }
        Ok(all)
    }

    async fn json<T: DeserializeOwned>(
        &self,
        service: &Service,
        call: &'static str,
        target: &str,
        input: &Value,
    ) -> Result<T, Error> {
        let target = HeaderValue::try_from(format!("{target}.{call}")).ok();
        let body = input.to_string().into();
        let payload = Payload { content_type: "application/x-amz-json-1.1", target, body };
        let text = self.send(service, call, payload).await?;
        serde_json::from_str(&text)
            .map_err(|error| Error::Response { call, problem: error.to_string() })
    }

    async fn send(
        &self,
        service: &Service,
        call: &'static str,
        payload: Payload,
    ) -> Result<String, Error> {
        let Payload { content_type, target, body } = payload;
        let keys = self.credentials.keys(&self.region).await?;
        let target = target.map(|target| (HeaderName::from_static("x-amz-target"), target));
        let headers = HeaderMap::from_iter(target);
        let response =
            tokio::time::timeout(capped(TIMEOUT), service.call(&keys, content_type, headers, body))
                .await;
        let response = response.map_err(|_elapsed| Error::Timeout { call })?;
        let response = response.map_err(|source| Error::Call { call, source })?;
        let text = String::from_utf8_lossy(response.body()).into_owned();
        match response.status() {
            StatusCode::OK => Ok(text),
            status => {
                self.credentials.forget().await;
                const SHOWN_MAX: usize = 300;
                let message = text.trim().chars().take(SHOWN_MAX).collect();
                Err(Error::Status { call, status, message })
            }
        }
    }
}

/// Sets the token of the next page.
fn set_page_token(input: &mut Value, field: &str, next: String) {
    if let Some(fields) = input.as_object_mut() {
        fields.insert(field.to_owned(), next.into());
    }
}

fn read_instances(xml: &str) -> Result<Vec<Machine>, quick_xml::DeError> {
    #[derive(Deserialize)]
    struct Response {
        #[serde(rename = "reservationSet")]
        reservations: Set<Reservation>,
    }
    #[derive(Deserialize)]
    struct Set<T> {
        #[serde(default = "Vec::new")]
        item: Vec<T>,
    }
    #[derive(Deserialize)]
    struct Reservation {
        #[serde(rename = "instancesSet")]
        instances: Set<Instance>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Instance {
        #[serde(rename = "instanceId")]
        id: String,
        #[serde(default)]
        private_ip_address: String,
        #[serde(default)]
        ipv6_address: String,
        #[serde(rename = "instanceState")]
        state: State,
    }
    #[derive(Deserialize)]
    struct State {
        name: String,
    }
    let response: Response = quick_xml::de::from_str(xml)?;
    let instances = response.reservations.item.into_iter().flat_map(|one| one.instances.item);
    let machine = |one: Instance| Machine {
        id: one.id,
        address: Some(one.private_ip_address)
            .filter(|four| !four.is_empty())
            .unwrap_or(one.ipv6_address),
        runs: one.state.name == "running",
    };
    Ok(instances.map(machine).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The relevant parts of the example response in EC2's reference.
    #[test]
    fn instances_are_read_from_xml() {
        let instance = |id: &str, state: &str| {
            format!(
                "<item><instanceId>{id}</instanceId><imageId>ami-1</imageId><instanceState><code>16</code>\
                 <name>{state}</name></instanceState><privateIpAddress>10.0.0.12</privateIpAddress>\
                 <networkInterfaceSet><item><privateIpAddress>10.0.0.13</privateIpAddress></item></networkInterfaceSet></item>"
            )
        };
        let xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<DescribeInstancesResponse xmlns=\"http://ec2.amazonaws.com/doc/2016-11-15/\">\
             <requestId>1</requestId><reservationSet><item><reservationId>r-1</reservationId><groupSet/>\
             <instancesSet>{}{}</instancesSet></item></reservationSet></DescribeInstancesResponse>",
            instance("i-1", "running"),
            instance("i-2", "stopped")
        );
        let machines = read_instances(&xml).unwrap();
        assert_eq!((&*machines[0].id, &*machines[0].address), ("i-1", "10.0.0.12"));
        assert_eq!((machines[0].runs, machines[1].runs), (true, false));
        let four = "<privateIpAddress>10.0.0.12</privateIpAddress>";
        let xml = xml.replace(four, "<ipv6Address>fd00::12</ipv6Address>");
        assert_eq!(read_instances(&xml).unwrap()[0].address, "fd00::12");
        let none = "<DescribeInstancesResponse><reservationSet/></DescribeInstancesResponse>";
        assert_eq!(read_instances(none).unwrap(), []);
        assert!(read_instances("<html>").is_err());
    }
}
