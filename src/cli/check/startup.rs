//! What a start would say of the startup configuration, or stumble over.

use pontoon_acme::resolver::Resolver;
use pontoon_observe as observe;
use pontoon_startup::Startup;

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
        let error = match &resolver.acme {
            Some(acme) => Resolver::check(acme).err()?,
            None if resolver.tailscale.is_some() => return None,
            None => "it needs `acme`".to_owned(),
        };
        Some(format!("certificatesResolvers.{name}: {error}: it gets no certificates"))
    });
    wrong.collect()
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
