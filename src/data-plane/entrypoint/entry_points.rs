//! The entry points of the startup configuration. A change binds its ports first, so that a failure changes nothing.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use pontoon_base::cores::Cores;
use pontoon_plan as plan;
use tokio::sync::watch;
use tracing::info;

use crate::bound::{bind_quic, parse_address};
use crate::{Address, Bound, Entry, Error, Options, Serving, Shared, bind, quic};

/// The bound address of each entry point; empty until they accept.
pub type Listening = watch::Receiver<BTreeMap<String, SocketAddr>>;

#[derive(Default)]
pub struct EntryPoints {
    active: BTreeMap<String, Serving>,
    /// Addresses that were removed, until their last connection has ended.
    retired: Vec<Serving>,
    listening: watch::Sender<BTreeMap<String, SocketAddr>>,
}

/// The next entry points, with their ports.
pub struct Prepared {
    /// By the name that has their sockets now.
    kept: BTreeMap<String, (Entry, Vec<quic::Sockets>)>,
    added: Vec<Bound>,
    shared: Shared,
}

impl Prepared {
    pub fn shared(&self) -> &Shared {
        &self.shared
    }
}

impl EntryPoints {
    pub fn listening(&self) -> Listening {
        self.listening.subscribe()
    }

    /// Includes removed ones that still have connections.
    pub fn all(&self) -> impl Iterator<Item = &Serving> {
        self.active.values().chain(&self.retired)
    }

    /// Binds the addresses that are new. It blocks to resolve a host name.
    pub fn prepare(
        &self,
        wanted: &BTreeMap<String, Options>,
        shared: &Shared,
    ) -> Result<Prepared, Error> {
        let (mut kept, mut new) = (BTreeMap::new(), Vec::new());
        for (name, options) in wanted {
            let address = parse_address(name, options)?;
            let own = self.active.get_key_value(name).filter(|(_, it)| stays(it, options));
            let renamed = self.active.iter().find(|(old, it)| {
                let is_free = !kept.contains_key(*old)
                    && !wanted.get(*old).is_some_and(|next| stays(it, next));
                is_free && address.port != 0 && !it.is_activated && stays(it, options)
            });
            let Some((old, serving)) = own.or(renamed) else {
                new.push((name, options, address));
                continue;
            };
            let port = serving.address.port();
            let entry = Entry::new(name, options, shared)?.bound_to(port);
            let quic = if serving.has_datagram_sockets() {
                Vec::new()
            } else {
                bind_quic(&entry, port, shared)?
            };
            kept.insert(old.clone(), (entry, quic));
        }
        let leaving =
            self.active.iter().filter(|(name, _)| !kept.contains_key(*name)).map(|(_, it)| it);
        let leaving = leaving.chain(self.retired.iter().filter(|it| it.has_datagram_sockets()));
        let own_ports: Vec<u16> = leaving.map(|it| it.address.port()).collect();
        // Clients queue on a socket that shares a port in use, so those are bound after the others have succeeded.
        new.sort_by_key(|(.., address)| own_ports.contains(&address.port));
        let mut added = Vec::new();
        for (name, options, address) in new {
            let claims = wanted.values().filter_map(|it| it.address.parse::<Address>().ok());
            let takes_over = own_ports.contains(&address.port)
                && claims.filter(|it| overlap(it, &address)).count() == 1;
            let options =
                Options { reuse_port: options.reuse_port || takes_over, ..options.clone() };
            added.push(bind(name, &options, shared)?);
        }
        Ok(Prepared { kept, added, shared: shared.clone() })
    }

    /// Until [`Self::commit`], sockets that lose their name keep the active plan: the next one has no routes for that name.
    pub fn pin_plan(&self, next: &Prepared) {
        for (name, serving) in &self.active {
            if next.kept.get(name).is_none_or(|(entry, _)| *entry.name != **name) {
                let mut entry = serving.entry();
                entry.plan = plan::Handle::default();
                entry.plan.store(Arc::clone(&next.shared.plan.load()));
                serving.update(entry);
            }
        }
    }

    /// Serves the prepared entry points, and retires the others. Only a lack of kernel memory makes one fail.
    pub async fn commit(&mut self, prepared: Prepared, cores: &Cores) -> Result<(), Error> {
        let Prepared { mut kept, added, shared } = prepared;
        let mut result = Ok(());
        for (old, mut serving) in std::mem::take(&mut self.active) {
            let Some((entry, quic)) = kept.remove(&old) else {
                info!(entry_point = old, address = %serving.address, "closing");
                self.retired.push(serving);
                continue;
            };
            let name = entry.name.to_string();
            serving.update(entry);
            if let Err(source) = serving.add_quic(quic, &shared, cores) {
                result = Err(Error::Register { name: name.clone(), source });
            }
            self.active.insert(name, serving);
        }
        for bound in added {
            let name = bound.entry.name.to_string();
            match bound.serve(cores) {
                Ok(serving) => {
                    info!(entry_point = name, address = serving.address.to_string(), "listening");
                    self.active.insert(name, serving);
                }
                Err(error) => result = Err(error),
            }
        }
        self.listening.send_replace(
            self.active.iter().map(|(name, it)| (name.clone(), it.address)).collect(),
        );
        for serving in &self.retired {
            serving.retire().await;
            self.update_retired(serving, &shared);
        }
        self.close_idle().await;
        result
    }

    /// The last requests follow the entry point that now has the address, or else the name.
    fn update_retired(&self, retired: &Serving, shared: &Shared) {
        let old = retired.entry();
        // The kernel keeps giving the old sockets some of its datagrams, so they must go on admitting clients.
        let heir = self.active.values().find(|it| {
            it.slot.load().options.is_udp() == old.options.is_udp()
                && covers(it.address, retired.address)
        });
        retired.slot.set_removed(heir.is_none());
        let mut entry = heir.or(self.active.get(&*old.name)).map_or(old, Serving::entry);
        entry.plan = shared.plan.clone();
        retired.update(entry);
    }

    /// Closes this process's sockets of HTTP/3, once another one has taken them over.
    pub async fn close_quic(&mut self) {
        let all = self.active.values_mut().chain(&mut self.retired);
        futures_util::future::join_all(all.map(Serving::close_quic)).await;
    }

    /// Whether [`Self::close_idle`] has to be called again later.
    pub fn is_closing(&self) -> bool {
        !self.retired.is_empty() || self.active.values().any(Serving::has_disabled_quic)
    }

    /// Releases what is no longer configured and has no clients.
    pub async fn close_idle(&mut self) {
        for serving in self.active.values_mut().filter(|it| it.has_disabled_quic()) {
            serving.close_idle_quic().await;
        }
        let mut index = 0;
        while let Some(serving) = self.retired.get_mut(index) {
            if serving.close_idle().await {
                self.retired.swap_remove(index);
            } else {
                index += 1;
            }
        }
    }
}

/// Whether the sockets of `serving` suit these options.
fn stays(serving: &Serving, options: &Options) -> bool {
    let entry = serving.slot.load();
    entry.options.address == options.address
        || (serving.is_activated && entry.options.is_udp() == options.is_udp())
}

fn overlap(one: &Address, other: &Address) -> bool {
    let is_any =
        |host: &str| host.is_empty() || host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    (one.port, one.protocol) == (other.port, other.protocol)
        && (one.host == other.host || is_any(&one.host) || is_any(&other.host))
}

/// Whether every client of `old` may also use `new`.
fn covers(new: SocketAddr, old: SocketAddr) -> bool {
    new == old || (new.port() == old.port() && quic::is_wildcard_for(new, old.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrower_address_does_not_cover_a_wider_one() {
        let covers = |new: &str, old: &str| covers(new.parse().unwrap(), old.parse().unwrap());
        assert!(covers("[::]:53", "127.0.0.1:53") && covers("127.0.0.1:53", "127.0.0.1:53"));
        assert!(!covers("127.0.0.1:53", "[::]:53") && !covers("0.0.0.0:53", "[::]:53"));
        assert!(!covers("[::]:54", "127.0.0.1:53"));
    }
}
