//! Gives the address records the clients of DNS-01, which a feature does not import itself.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_acme::addresses::{self, Account, AddressClient};
use pontoon_async_methods::async_methods;
use pontoon_control::leadership::handover::{Ability, Dependencies};
use pontoon_presence::Presence;
use pontoon_presence::record_provider::{Decide, Failure, Provider, Published, Step};
use pontoon_startup::AddressRecords;

pub(crate) fn account(options: &AddressRecords) -> Account {
    Account {
        provider: options.provider.clone(),
        credentials_file: options.credentials_file.clone(),
    }
}

/// Wrong credentials do not prevent the start, because the peer can serve without them. They are a problem.
pub(super) fn provider(options: &AddressRecords) -> Box<dyn Provider> {
    let account = account(options);
    Box::new(Client { read_interval: account.read_interval(), client: AddressClient::new(account) })
}

struct Client {
    client: AddressClient,
    read_interval: Duration,
}

#[async_methods]
impl Provider for Client {
    fn read_interval(&self) -> Duration {
        self.read_interval
    }

    async fn update(&self, name: &str, decide: Decide<'_>) -> Result<Published, Failure> {
        let convert =
            |addresses::Published { addresses, ttl_seconds }| Published { addresses, ttl_seconds };
        let decide = |published: &addresses::Published| {
            let steps = decide(&convert(published.clone())).into_iter().map(|step| match step {
                Step::Add(added) => addresses::Step::Add(added),
                Step::Remove(removed) => addresses::Step::Remove(removed),
            });
            steps.collect::<Vec<_>>()
        };
        match self.client.update(name, &decide).await {
            Ok(published) => Ok(convert(published)),
            Err(addresses::Failure { message, retry_after }) => {
                Err(Failure { message, retry_after })
            }
        }
    }
}

/// Makes a leader that cannot use the DNS provider hand over to a peer that can.
pub(super) struct DnsProvider(pub(super) Option<Presence>);

#[async_methods]
impl Dependencies for DnsProvider {
    fn kind(&self) -> &'static str {
        "records"
    }

    fn failing(&self) -> BTreeMap<String, bool> {
        let is_failing = self.0.as_ref().and_then(Presence::fails_to_keep_records);
        is_failing.map(|is_failing| ("provider".to_owned(), is_failing)).into_iter().collect()
    }

    async fn probe(&self, _name: &str) -> Ability {
        match &self.0 {
            Some(presence) if presence.can_keep_records().await => Ability::Full,
            _ => Ability::None,
        }
    }
}
