//! The flags of `pontoon cluster init` for *address records*: the A and AAAA records that the cluster maintains at a
//! DNS provider. The credentials are tested, and the changes that the start will make are shown.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::Args;
use pontoon_acme::addresses::{AddressClient, Published};
use pontoon_presence::list_addresses;
use pontoon_startup::AddressRecords;
use serde_json::{Map, Value, json};

use super::files::PeerLayout;
use crate::app::address_records::account;
use crate::cli::output;

/// The file in the configuration directory that gets the DNS provider's credentials.
const CREDENTIALS_FILE: &str = "dns.env";

#[derive(Args)]
pub(super) struct RecordOptions {
    /// IP address at which clients reach this peer; repeatable
    #[arg(long, value_name = "IP")]
    public_address: Vec<IpAddr>,
    /// Keep the A and AAAA records at this DNS provider equal to the fit peers' addresses: cloudflare, desec, digitalocean, exec, hetzner, ovh, pdns, rfc2136 or route53. Its variables, as for DNS-01, are copied from the environment to the file `dns.env`
    #[arg(long, value_name = "CODE", requires_all = ["dns_name", "public_address"])]
    dns_provider: Option<String>,
    /// A name whose records are kept, such as example.com or '*.example.com'; repeatable
    #[arg(long, value_name = "NAME", requires = "dns_provider")]
    dns_name: Vec<String>,
    /// Let the cluster only show what it would change at the DNS provider
    #[arg(long, requires = "dns_provider")]
    dns_dry_run: bool,
}

impl RecordOptions {
    /// Adds the options to `cluster`, that section of the peer's configuration file. Returns the path and content of
    /// the credentials file to write, or `None` without `--dns-provider`. It changes nothing at the provider.
    pub(super) fn configure(
        &self,
        layout: &PeerLayout,
        cluster: &mut Map<String, Value>,
    ) -> anyhow::Result<Option<(PathBuf, String)>> {
        if !self.public_address.is_empty() {
            cluster.insert("publicAddresses".to_owned(), json!(self.public_address));
        }
        let Some(provider) = self.dns_provider.clone() else { return Ok(None) };
        let mut options = AddressRecords {
            provider,
            names: self.dns_name.clone(),
            credentials_file: String::new(),
            dry_run: self.dns_dry_run,
        };
        let mut problems = Vec::new();
        options.check(&mut problems);
        ensure!(problems.is_empty(), "--dns-name: {}", problems.join("; "));

        // `account` describes the account at the DNS provider. No credentials file is set yet, so the credentials come
        // from the environment.
        let credentials = account(&options).credentials().context("--dns-provider")?;
        self.preview(&options)?;
        let path = layout.path(CREDENTIALS_FILE);
        options.credentials_file = path.display().to_string();
        cluster.insert("addressRecords".to_owned(), json!(options));
        Ok(Some((path, credentials)))
    }

    /// Reads the current records of each name, and prints which addresses this peer will add.
    fn preview(&self, options: &AddressRecords) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let client = AddressClient::new(account(options));
        let provider = &options.provider;
        let own_addresses: BTreeSet<IpAddr> = self.public_address.iter().copied().collect();
        let verb = if options.dry_run { "would add" } else { "will add" };
        let mut has_others = false;
        output::line(&output::one_line(&format!("Reading the address records at {provider}:")));
        for name in options.canonical_names() {
            // An update with an empty list of changes only reads the records.
            let read = runtime.block_on(client.update(&name, &|_| Vec::new()));
            let Published { addresses, ttl_seconds } =
                read.with_context(|| format!("reading {name} at {provider}; nothing was written"))?;
            let ttl = ttl_seconds.map_or_default(|seconds| format!(" (TTL {seconds} s)"));
            let current = list_addresses(&addresses);
            let added = list_addresses(&(&own_addresses - &addresses));
            output::line(&format!("  {name} has {current}{ttl}; this peer {verb} {added}"));
            has_others |= !addresses.is_subset(&own_addresses);
        }
        if has_others {
            output::line("The other addresses stay, unless they belong to a peer that joins.");
        }
        output::line(if options.dry_run {
            "This is a dry run: `pontoon cluster status` will show what would change.\n"
        } else {
            "Visitors arrive as soon as a peer has started. To set up the sites first, set `cluster.addressRecords.dryRun` before the start.\n"
        });
        Ok(())
    }
}
