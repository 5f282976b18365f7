//! What a valid name is, wherever it is written: in a file, a label, a request to the API or a command.

use std::net::Ipv6Addr;

use crate::host_pattern::HostPattern;

/// RFC 1035, 2.3.4.
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// What [`is_host`] accepts, for messages.
pub const HOST_SYNTAX: &str = "ASCII letters, digits, `-` and `_`, with single dots between them";

/// A host name or an IPv4 address, without a final dot. Names of containers have underscores and labels of any length.
pub fn is_host(name: &str) -> bool {
    name.len() <= HOST_BYTES_MAX
        && name.chars().all(is_name_character)
        && !name.split('.').any(str::is_empty)
}

/// A host name that fits into a DNS message.
pub fn is_dns_name(name: &str) -> bool {
    is_host(name) && name.split('.').all(|label| label.len() <= LABEL_BYTES_MAX)
}

/// A host name that may begin with `*.` for one label, or `**.` for one or more.
pub fn is_host_pattern(pattern: &str) -> bool {
    HostPattern::parse(pattern).name().is_some_and(is_host)
}

/// An argument of `Host` or `HostSNI` that matches what a client can ask for.
pub fn is_rule_host(host: &str) -> bool {
    host == "*" || is_host_pattern(host) || host.parse::<Ipv6Addr>().is_ok()
}

/// The name of a set or a list: it needs no escaping in a URL, and does not look like a flag.
pub fn is_identifier(name: &str, bytes_max: usize) -> bool {
    name.len() <= bytes_max
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_name_character)
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '-' | '_' | '.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_host_includes_the_stricter_ones() {
        let kinds: [fn(&str) -> bool; 4] = [is_rule_host, is_host_pattern, is_host, is_dns_name];
        let (long_label, long_name) = ("a".repeat(64), "a".repeat(254));
        for (names, count) in [
            (vec!["a", "My_app-1.test", "192.0.2.1"], 4),
            (vec![long_label.as_str()], 3),
            (vec!["*.a", "**.a"], 2),
            (vec!["*", "::1"], 1),
            (vec!["", ".a", "a..b", "a,b", "a:1", "a.*", "*a", long_name.as_str()], 0),
        ] {
            for name in names {
                assert_eq!(kinds.map(|is| is(name)), [0, 1, 2, 3].map(|it| it < count), "{name}");
            }
        }
    }
}
