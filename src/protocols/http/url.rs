//! URLs without their secrets, for logs, errors and the API. They are taken as text, since one that is wrong is shown too.

use std::borrow::Cow;

/// Host and port of an authority.
pub fn host_of(authority: &str) -> &str {
    authority.rsplit_once('@').map_or(authority, |(_login, host)| host)
}

/// `HOST` of `HOST:PORT`. An IPv6 address keeps its brackets.
pub fn without_port(authority: &str) -> &str {
    authority
        .rsplit_once(':')
        .filter(|(_, port)| !port.contains(']'))
        .map_or(authority, |(host, _)| host)
}

/// `url` with `stand_in` in the place of its `NAME:PASSWORD@`, where it has one.
pub fn replace_login<'a>(url: &'a str, stand_in: &str) -> Cow<'a, str> {
    let replaced = || {
        let mark = if url.starts_with("//") { "//" } else { "://" };
        let (before, rest) = url.contains('@').then(|| url.split_once(mark))??;
        let (authority, _) = rest.split_once(['/', '?', '#']).unwrap_or((rest, ""));
        let from_host = rest.get(authority.rfind('@')? + 1..)?;
        Some(format!("{before}{mark}{stand_in}{from_host}"))
    };
    replaced().map_or(url.into(), Cow::Owned)
}

/// Without a login, and without its query, where a signed one has its secret.
pub fn without_secrets(url: &str) -> String {
    replace_login(url.split('?').next().unwrap_or_default(), "").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_login_is_replaced() {
        for (url, shown) in [
            ("https://ann:p@w@a.test:1/x?y@z", "https://*@a.test:1/x?y@z"),
            ("//ann:pw@a.test", "//*@a.test"),
            ("https://a.test/@ann", "https://a.test/@ann"),
            ("https://a.test?to=ann@b.test", "https://a.test?to=ann@b.test"),
            ("/a//b?to=https://ann:pw@a.test", "/a//b?to=https://*@a.test"),
            ("service@file", "service@file"),
        ] {
            assert_eq!(replace_login(url, "*@"), shown);
        }
        assert_eq!(without_secrets("https://ann:pw@a.test/x?signature=1"), "https://a.test/x");
        assert_eq!([host_of("ann:p@w@a.test:1"), host_of("a.test")], ["a.test:1", "a.test"]);
    }
}
