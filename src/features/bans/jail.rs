//! The bans of one middleware: what `ban` and the plugins that ban are built from.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use pontoon_http::networks::of_host;
use tokio::time::Instant;

use crate::{Bans, EVERYWHERE, Rule};

pub struct Jail {
    bans: Arc<Bans>,
    rule: Arc<Rule>,
    _counted: Arc<()>,
}

impl Jail {
    /// Its state belongs to the rule, so it outlives plans.
    pub fn new(bans: &Arc<Bans>, rule: Rule) -> Self {
        Self { bans: bans.clone(), rule: Arc::new(rule), _counted: bans.jails.clone() }
    }

    /// By this middleware, or by an operator.
    pub fn is_banned(&self, client: IpAddr) -> bool {
        let (bans, scope) = (&self.bans, &self.rule.scope);
        // Before the index: a provisional ban is dropped only once the index has it.
        let is_provisional = bans.has_provisional.load(Relaxed)
            && bans.tally.lock().is_banned(scope, of_host(client), Instant::now());
        (is_provisional || bans.index.load().any_contains(&[scope, EVERYWHERE], client))
            && !bans.is_exempt(client)
    }

    /// Counts a failure. True if the client is banned now.
    pub fn fail(&self, client: IpAddr) -> bool {
        if self.bans.is_exempt(client) {
            return false;
        }
        // Requests that were in flight when the ban began do not prolong it.
        if self.bans.index.load().contains(&self.rule.scope, client) {
            return true;
        }
        let is_banned = self
            .bans
            .change_tally(|tally| tally.fail((self.rule.clone(), of_host(client)), Instant::now()));
        self.bans.news.notify_one();
        is_banned
    }
}
