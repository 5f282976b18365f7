//! A catalogue that an agent lists, and tells the changes of: the same for Consul Catalog and Nomad.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use tokio_util::sync::CancellationToken;

use super::agent::{Agent, Continuity, Error, Place};
use super::catalog::{Catalog, Listed, Rules};
use super::follow::{Feed, Pace, Source, follow};
use super::{Provider, ProviderError, Updates};

/// When a catalogue is looked at again.
pub(super) enum Again {
    /// Once the agent tells of a change, and not before so long after the last look.
    Changed(Duration),
    /// After so long.
    After(Duration),
}

/// What is particular to a catalogue.
#[async_methods]
pub(super) trait Listing: Send + Sync + 'static {
    /// Name of the provider.
    fn name(&self) -> &'static str;

    fn agent(&self) -> &Agent;

    fn rules(&self) -> &Rules;

    fn again(&self) -> Again;

    /// Where changes are told.
    fn places(&self) -> Vec<Place>;

    /// All instances that are used, by a key of their own.
    async fn fetch_instances(
        &self,
        continuity: &mut Continuity,
    ) -> Result<BTreeMap<String, Listed>, Error>;
}

/// A catalogue that is followed, and what is known of it.
struct Following<'a, L> {
    listing: &'a L,
    catalog: Catalog<'a>,
}

#[async_methods]
impl<L: Listing> Source for Following<'_, L> {
    type Error = Error;

    async fn follow(&mut self, feed: &mut Feed) -> Result<(), Error> {
        let mut places = self.listing.places();
        let mut continuity = Continuity::default();
        loop {
            let again = self.listing.again();
            if let Again::Changed(_) = again {
                self.listing.agent().changed(&mut places).await?;
            }
            let pace = Pace::start();
            self.catalog.replace(self.listing.fetch_instances(&mut continuity).await?).await;
            if continuity.take_break() {
                feed.begin_epoch();
            }
            feed.send(self.catalog.entries());
            feed.works();
            let pause = match again {
                Again::Changed(pause) => {
                    pace.rest().await;
                    pause
                }
                Again::After(pause) => pause,
            };
            tokio::time::sleep(pause).await;
        }
    }
}

#[async_methods]
impl<L: Listing> Provider for L {
    fn name(&self) -> &'static str {
        Listing::name(self)
    }

    async fn run(&self, updates: Updates, stop: CancellationToken) -> Result<(), ProviderError> {
        let catalog = Catalog::new("service", self.rules());
        let following = Following { listing: self, catalog };
        follow(Listing::name(self), following, updates, stop).await
    }

    /// A catalogue is the same for all who see it.
    async fn digest(&self) -> Option<String> {
        None
    }
}
