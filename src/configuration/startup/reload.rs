//! Which options a reload applies, and which need a restart.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;
use tokio::sync::watch;

use super::{Cluster, Experimental, Startup};

/// A peer's active startup configuration. It changes at the end of each reload.
pub type Current = watch::Receiver<Arc<Startup>>;

/// The paths of the options that differ. They contain no values.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub live: Vec<String>,
    pub need_restart: Vec<String>,
}

/// Classifies each section of [`Startup`]. One that is `mixed` names the function that takes its live options.
macro_rules! sections {
    (
        live: $($live_key:literal => $live:ident),*;
        restart: $($restart_key:literal => $restart:ident),*;
        mixed: $($mixed_key:literal => $mixed:ident by $merge:ident),*;
    ) => {
        #[cfg(test)]
        const CLASSIFIED: &[&str] = &[$($live_key,)* $($restart_key,)* $($mixed_key,)*];

        fn merge(running: &Startup, wanted: &Startup) -> Startup {
            let mut next = running.clone();
            $(next.$live.clone_from(&wanted.$live);)*
            $(next.$mixed = $merge(running.$mixed.as_ref(), wanted.$mixed.as_ref());)*
            next
        }

        fn differences(old: &Startup, new: &Startup) -> Vec<String> {
            let mut paths = Vec::new();
            $(paths.extend(of_section($live_key, &old.$live, &new.$live));)*
            $(paths.extend(of_section($restart_key, &old.$restart, &new.$restart));)*
            $(paths.extend(of_section($mixed_key, &old.$mixed, &new.$mixed));)*
            paths.sort();
            paths
        }
    };
}

sections! {
    live:
        "accessLog" => access_log,
        "api" => api,
        "bodies" => bodies,
        "certificateExports" => certificate_exports,
        "certificatesResolvers" => certificates_resolvers,
        "core" => core,
        "entryPoints" => entry_points,
        "global" => global,
        "hostResolver" => host_resolver,
        "hub" => hub,
        "log" => log,
        "metrics" => metrics,
        "notifications" => notifications,
        "ocsp" => ocsp,
        "ping" => ping,
        "plan" => plan,
        "providers" => providers,
        "serversTransport" => servers_transport,
        "tcpServersTransport" => tcp_servers_transport,
        "tracing" => tracing,
        "upgrade" => upgrade;
    restart:
        "geoIP" => geo_ip,
        "httpCache" => http_cache,
        "spiffe" => spiffe,
        "waf" => waf;
    mixed:
        "cluster" => cluster by only_backups,
        "experimental" => experimental by all_but_plugins;
}

impl Startup {
    /// The result of reloading `wanted`: options that need a restart keep their values.
    pub fn reloaded(&self, wanted: &Self) -> (Self, Changes) {
        let next = merge(self, wanted);
        let changes =
            Changes { live: differences(self, &next), need_restart: differences(&next, wanted) };
        (next, changes)
    }
}

fn only_backups(running: Option<&Cluster>, wanted: Option<&Cluster>) -> Option<Cluster> {
    let running = running?;
    Some(Cluster { backups: wanted.unwrap_or(running).backups.clone(), ..running.clone() })
}

fn all_but_plugins(
    running: Option<&Experimental>,
    wanted: Option<&Experimental>,
) -> Option<Experimental> {
    let Experimental { plugins, local_plugins, .. } = running.cloned().unwrap_or_default();
    let next = Experimental { plugins, local_plugins, ..wanted.cloned().unwrap_or_default() };
    (next != Experimental::default() || wanted == Some(&next)).then_some(next)
}

fn of_section<T: PartialEq + Serialize>(key: &str, old: &T, new: &T) -> Vec<String> {
    let mut paths = Vec::new();
    if old != new {
        let [old, new] = [old, new].map(|it| serde_json::to_value(it).unwrap_or_default());
        collect(key, &old, &new, &mut paths);
        // Secrets are not serialized.
        if paths.is_empty() {
            paths.push(key.to_owned());
        }
    }
    paths
}

fn collect(path: &str, old: &Value, new: &Value, paths: &mut Vec<String>) {
    if let (Some(before), Some(after)) = (old.as_object(), new.as_object()) {
        for key in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
            collect(&format!("{path}.{key}"), &old[key], &new[key], paths);
        }
    } else if old != new {
        paths.push(path.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use pontoon_config::decode::{Root, document};
    use pontoon_config::node;

    use super::*;
    use crate::{PRECEDENCE, Providers, flags};

    fn decoded(arguments: &[&str]) -> Option<Startup> {
        let arguments: Vec<_> = arguments.iter().map(|it| format!("--{it}")).collect();
        document(&node::flags(&arguments).unwrap().handmade(), Root::Strict).ok()
    }

    /// The list that docs/guides/RELOAD.md shows.
    fn needs_restart(path: &str) -> bool {
        let prefixes = [
            "cluster",
            "experimental.plugins",
            "experimental.localPlugins",
            "geoIP",
            "httpCache",
            "spiffe",
            "waf",
        ];
        prefixes.iter().any(|it| path.starts_with(it)) && !path.starts_with("cluster.backups")
    }

    #[test]
    fn each_option_of_the_schema_is_applied_or_named() {
        let (running, mut changed) = (decoded(&["cluster.dataDir=d"]).unwrap(), 0);
        for flags::Flag { path, .. } in flags::all().iter().skip(1) {
            let section = path.split(['.', '[']).next().unwrap();
            assert!(CLASSIFIED.contains(&section), "`{path}` is neither live nor needs a restart");
            let with = |value| decoded(&["cluster.dataDir=d", &format!("{path}={value}")]);
            let Some(wanted) =
                ["7", "true", "false"].into_iter().filter_map(with).find(|it| *it != running)
            else {
                continue;
            };
            let (next, changes) = running.reloaded(&wanted);
            let is_live = !needs_restart(path);
            assert_eq!(&next, if is_live { &wanted } else { &running }, "{path}");
            assert_eq!(
                (changes.live.is_empty(), changes.need_restart.is_empty()),
                (!is_live, is_live),
                "{path}"
            );
            changed += 1;
        }
        assert!(changed > 400, "{changed}");
    }

    #[test]
    fn changes_are_named_by_path_and_secrets_by_section() {
        let running = decoded(&["log.level=INFO", "cluster.secret=one"]).unwrap();
        let wanted = decoded(&["log.level=DEBUG", "ping", "cluster.secret=two"]).unwrap();
        let changes = running.reloaded(&wanted).1;
        assert_eq!(changes.live, ["log.level", "ping"]);
        assert!(matches!(&*changes.need_restart, [path] if path.starts_with("cluster")));
    }

    #[test]
    fn each_kind_of_provider_is_compared_by_its_own_options() {
        let (none, one) =
            (Providers::default(), decoded(&["providers.kubernetesIngress"]).unwrap().providers);
        for kind in PRECEDENCE {
            assert_eq!(none.agree_on(&one, kind), kind != "kubernetes", "{kind}");
        }
    }
}
