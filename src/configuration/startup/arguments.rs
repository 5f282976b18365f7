//! Flags whose value is the next argument, and where flags end.
//!
//! Traefik v3: install configuration, flags: a switch or an object takes no value without `=`; what is no flag ends the
//! flags. Differs: a flag below a name, such as `--entryPoints.NAME.address`, needs `=`; Traefik takes it for `true`.

use pontoon_config::decode::{self, Root};
use pontoon_config::node::flags;

use super::{LoadError, Startup};

/// The keys whose children are user-defined names.
const NAMED: [&str; 5] = [
    "entrypoints.",
    "certificateexports.",
    "certificatesresolvers.",
    "experimental.plugins.",
    "experimental.localplugins.",
];

/// Flags, each with its value.
pub(super) struct Joined {
    pub(super) flags: Vec<String>,
    /// A sentence about the arguments that are not read.
    pub(super) ignored: Option<String>,
}

/// Puts values behind the flags that they belong to.
pub(super) fn join(arguments: &[String]) -> Result<Joined, LoadError> {
    let mut flags: Vec<String> = Vec::with_capacity(arguments.len());
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        if !argument.starts_with('-') || matches!(argument.as_str(), "-" | "--") {
            let last = flags.last().filter(|it| !it.contains('=') && !argument.starts_with('-'));
            let hint = last.map_or_default(|flag| format!("; write `{flag}=VALUE`"));
            let ignored = format!(
                "`{argument}` is not a flag: it and all following arguments are ignored{hint}"
            );
            return Ok(Joined { flags, ignored: Some(ignored) });
        }
        if argument.contains('=') || is_switch(argument) {
            flags.push(argument.clone());
            continue;
        }
        let path = argument.trim_start_matches('-').to_lowercase();
        let is_below_name = NAMED.iter().any(|key| path.starts_with(key));
        match rest.next().filter(|_| !is_below_name) {
            Some(value) => flags.push(format!("{argument}={value}")),
            // The decoder determines which options exist.
            None if !takes(argument, "x") => flags.push(argument.clone()),
            None => {
                let problem = format!("`{argument}` needs a value: write `{argument}=VALUE`");
                return Err(LoadError::Refused(vec![problem]));
            }
        }
    }
    Ok(Joined { flags, ignored: None })
}

/// Whether a flag is a boolean, or an object with defaults.
pub fn is_switch(flag: &str) -> bool {
    takes(flag, "true") && !takes(flag, "x")
}

fn takes(flag: &str, value: &str) -> bool {
    let document = flags(&[format!("{flag}={value}")]);
    document.is_ok_and(|it| decode::document::<Startup>(&it, Root::Strict).is_ok())
}
