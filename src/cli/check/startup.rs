//! What a start would say of the startup configuration, or stumble over.

use pontoon_acme::addresses::SetupError;
use pontoon_acme::resolver::Resolver;
use pontoon_acme::storage;
use pontoon_compile::Sources;
use pontoon_config::machine;
use pontoon_observe as observe;
use pontoon_startup::Startup;

use super::findings::Findings;
use crate::app::address_records::account;

/// A plugin that cannot be loaded is only a warning if no middleware uses it, and a start goes on without it.
pub(super) fn excuse_unused_plugins(startup: &Startup, sources: &Sources, findings: &mut Findings) {
    let tolerant = startup.experimental.iter().filter(|it| !it.abort_on_plugin_failure);
    for name in tolerant.flat_map(|it| it.plugins.keys().chain(it.local_plugins.keys())) {
        let middlewares = sources.values().flat_map(|source| source.middlewares.values());
        let mut used = middlewares.filter_map(|it| it.plugin.as_ref()).flat_map(|it| it.0.keys());
        if !used.any(|it| it.eq_ignore_ascii_case(name)) {
            let subject = format!("plugin `{name}`:");
            for mut found in findings.errors.extract_if(.., |it| it.message.starts_with(&subject)) {
                found.message.push_str("; no middleware here uses it");
                findings.warnings.push(found);
            }
        }
    }
}

/// Formats of logs that do not exist.
pub(super) fn log_formats(startup: &Startup) -> Vec<String> {
    let mut sentences = Vec::new();
    if let Some(log) = &startup.log
        && !observe::log::is_format(&log.format)
    {
        sentences.push(format!(
            "log.format: `{}` is not one of common, json: common is used",
            log.format
        ));
    }
    if let Some(log) = &startup.access_log
        && !observe::is_access_log_format(&log.format)
    {
        sentences.push(format!(
            "accessLog.format: `{}` is not one of common, genericCLF, json: common is used",
            log.format
        ));
    }
    sentences
}

/// Certificate resolvers that get no certificates.
pub(super) fn resolvers(startup: &Startup) -> Vec<String> {
    let resolvers = startup.certificates_resolvers.iter();
    let wrong = resolvers.filter_map(|(name, resolver)| {
        let error = match (&resolver.acme, &resolver.local_ca) {
            (Some(acme), _) => Resolver::check(acme).err()?,
            (None, Some(local)) => local.provided()?.err()?.to_string(),
            (None, None) if resolver.tailscale.is_some() => return None,
            (None, None) => "it needs `acme` or `localCA`".to_owned(),
        };
        Some(format!("certificatesResolvers.{name}: {error}: it gets no certificates"))
    });
    wrong.collect()
}

/// Why the account of the address records cannot be used. The first is an error. The second only concerns this environment,
/// which may not be the service's.
pub(super) fn address_records(startup: &Startup) -> (Option<String>, Option<String>) {
    let options = startup.cluster.as_ref().and_then(|cluster| cluster.address_records.as_ref());
    match options.and_then(|options| account(options).check().err()) {
        None => (None, None),
        Some(error @ SetupError::Unsupported(_)) => {
            (Some(format!("cluster.addressRecords.provider: {error}")), None)
        }
        Some(SetupError::Invalid(error)) => {
            (Some(format!("cluster.addressRecords: {error}")), None)
        }
        Some(SetupError::Missing(error)) => {
            (None, Some(format!("cluster.addressRecords: {error}")))
        }
    }
}

/// It is only a note, because a peer may be meant to get no visitors.
pub(super) fn unpublished_peer(startup: &Startup) -> Option<String> {
    let cluster = startup.cluster.as_ref().filter(|it| it.address_records.is_some())?;
    (cluster.public_addresses.is_empty() && !cluster.standby).then(|| {
        "cluster.addressRecords: the records never name this peer, because it has no `cluster.publicAddresses`".to_owned()
    })
}

/// Files that a start rejects for their mode. They are only notes, because a checkout's copy may have another mode than the
/// proxy's, and a cluster imports the file only once.
pub(super) fn exposed_storages(startup: &Startup) -> Vec<String> {
    let exposed = startup.certificates_resolvers.iter().filter_map(|(name, resolver)| {
        let path = machine::path(&resolver.acme.as_ref()?.storage);
        let error = path.is_file().then(|| storage::read(&path))?.err()?;
        matches!(error, storage::Error::TooOpen { .. })
            .then(|| format!("certificatesResolvers.{name}.acme.storage: {error}"))
    });
    exposed.collect()
}

/// Entry points that would want a port that another one has.
pub(super) fn ports(startup: &Startup) -> Vec<String> {
    let mut taken: Vec<(&str, &str, u16, bool)> = Vec::new();
    let mut problems = Vec::new();
    for (name, options) in &startup.entry_points {
        let address = options.address.split('/').next().unwrap_or_default();
        let Some((host, port)) = address.rsplit_once(':') else { continue };
        let Ok(port @ 1..) = port.parse::<u16>() else { continue };
        let host = if matches!(host, "0.0.0.0" | "[::]") { "" } else { host };
        let udp = options.is_udp();
        let clash = taken.iter().find(|(_, other, number, over)| {
            (*number, *over) == (port, udp)
                && (host == *other || host.is_empty() || other.is_empty())
        });
        if let Some((other, ..)) = clash {
            problems.push(format!(
                "entryPoints.{name}.address: `{}` is already used by the entry point `{other}`",
                options.address
            ));
        }
        taken.push((name, host, port, udp));
    }
    problems
}

/// A proxy that is meant for the internet also gets the calls to internal servers.
pub(super) fn egress_proxy() -> Option<String> {
    let is_set = |name: &&str| machine::variable(name).is_some_and(|it| !it.trim().is_empty());
    let name =
        ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"].into_iter().find(is_set)?;
    Some(format!(
        "{name} also applies to `forwardAuth`, logins and providers: list internal servers in NO_PROXY"
    ))
}
