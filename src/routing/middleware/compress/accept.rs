//! Which encoding a client gets, by its `Accept-Encoding`.

use ::http::HeaderMap;
use ::http::header::{ACCEPT_ENCODING, HeaderValue};
use pontoon_http::accept_encoding::{accepts_gzip, items};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    Gzip,
    Brotli,
    Zstd,
}

impl Encoding {
    /// The encoding of a name in lower case.
    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Gzip, Self::Brotli, Self::Zstd].into_iter().find(|encoding| encoding.name() == name)
    }

    /// Its token in headers.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Brotli => "br",
            Self::Zstd => "zstd",
        }
    }

    pub(super) fn header(self) -> HeaderValue {
        HeaderValue::from_static(self.name())
    }
}

/// The result of the negotiation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    /// The response as it is.
    Untouched,
    /// The body as it is, and word that others may get another.
    Plain,
    Encoded(Encoding),
}

/// What the server prefers.
pub(super) struct Preferences {
    /// Best first; not empty.
    pub(super) encodings: Box<[Encoding]>,
    /// Used if the client sends no preference, or `*`.
    pub(super) default: Option<Encoding>,
}

/// A parsed item of `Accept-Encoding`.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Named {
    Encoding(Encoding),
    Identity,
    Any,
}

impl Preferences {
    /// Negotiates the encoding for these request headers.
    pub(super) fn choose(&self, headers: &HeaderMap) -> Choice {
        match self.preferred(headers) {
            None => Choice::Untouched,
            Some(Encoding::Gzip) => gzip_if_named(headers),
            Some(encoding) => Choice::Encoded(encoding),
        }
    }

    /// The highest weight wins, then the server's order. Of equal weights `*` comes first and `identity` last.
    fn preferred(&self, headers: &HeaderMap) -> Option<Encoding> {
        if !headers.contains_key(ACCEPT_ENCODING) {
            return self.default;
        }
        let mut refused = Vec::new();
        let mut best: Option<(f32, usize, Named)> = None;
        for (name, weight) in items(headers) {
            let Some(named) = Named::of(name) else { continue };
            let Some(rank) = self.rank(named) else { continue };
            if weight <= 0.0 {
                refused.push(named);
            } else if best
                .is_none_or(|(high, first, _)| weight > high || (weight >= high && rank < first))
            {
                best = Some((weight, rank, named));
            }
        }
        match best?.2 {
            Named::Encoding(encoding) => Some(encoding),
            Named::Identity => None,
            Named::Any => {
                let mut mine = self.default.iter().chain(&self.encodings).copied();
                mine.find(|it| !refused.contains(&Named::Encoding(*it)))
            }
        }
    }

    /// Its rank among items of equal weight; `None` if it is unsupported.
    fn rank(&self, named: Named) -> Option<usize> {
        match named {
            Named::Any => Some(0),
            Named::Identity => Some(self.encodings.len() + 1),
            Named::Encoding(encoding) => {
                self.encodings.iter().position(|mine| *mine == encoding).map(|place| place + 1)
            }
        }
    }
}

impl Named {
    fn of(name: &str) -> Option<Self> {
        match name {
            "*" => Some(Self::Any),
            "identity" => Some(Self::Identity),
            name => Encoding::named(name).map(Self::Encoding),
        }
    }
}

/// As in Traefik, gzip must be listed explicitly; `*` alone leaves the body uncompressed.
fn gzip_if_named(headers: &HeaderMap) -> Choice {
    if accepts_gzip(headers) { Choice::Encoded(Encoding::Gzip) } else { Choice::Plain }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn chosen(encodings: &[Encoding], default: Option<Encoding>, lines: &[&str]) -> &'static str {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(ACCEPT_ENCODING, line.parse().unwrap());
        }
        let preferences = Preferences { encodings: encodings.into(), default };
        match preferences.choose(&headers) {
            Choice::Untouched => "none",
            Choice::Plain => "plain",
            Choice::Encoded(encoding) => encoding.name(),
        }
    }

    const ALL: &[Encoding] = &[Encoding::Gzip, Encoding::Brotli, Encoding::Zstd];

    #[test]
    fn the_client_s_weights_win_then_the_server_s_order() {
        for (lines, wanted) in [
            (&["gzip"][..], "gzip"),
            (&["br"], "br"),
            (&["br, gzip"], "gzip"),
            (&["zstd", "br"], "br"),
            (&["gzip;q=0.5, br;q=0.9, zstd;q=0.1"], "br"),
            (&["gzip ; q=0.5 , br;Q=0.9"], "br"),
            (&["GZIP"], "none"),
            (&["identity, gzip"], "gzip"),
            (&["identity, gzip;q=0.9"], "none"),
            (&["gzip;q=0"], "none"),
            (&["gzip;q=x"], "none"),
            (&["gzip;q=NaN"], "none"),
            (&["compress"], "none"),
            (&[""], "none"),
            (&["*"], "plain"),
            (&["*, br"], "plain"),
            (&["br, *;q=0.1"], "br"),
            (&["*, gzip;q=0"], "br"),
            (&["*;q=0"], "none"),
            (&[], "none"),
        ] {
            assert_eq!(chosen(ALL, None, lines), wanted, "{lines:?}");
        }
    }

    /// Browsers list `gzip, deflate, br, zstd`, and got zstd, which takes ten times the memory.
    #[test]
    fn gzip_is_gzip_for_those_who_name_it() {
        for (line, wanted) in [
            ("gzip, deflate, br, zstd", "gzip"),
            ("gzip, br, zstd", "gzip"),
            ("gzip;q=0.8, zstd;q=0.8", "gzip"),
            ("gzip, *", "gzip"),
            ("*, gzip;q=0.1", "gzip"),
            ("*, zstd", "plain"),
        ] {
            assert_eq!(chosen(ALL, None, &[line]), wanted, "{line}");
        }
    }

    #[test]
    fn the_server_s_list_and_default_count() {
        let mine = &[Encoding::Brotli, Encoding::Gzip][..];
        assert_eq!(chosen(mine, None, &["gzip, br"]), "br");
        assert_eq!(chosen(mine, None, &["zstd"]), "none");
        assert_eq!(chosen(mine, Some(Encoding::Brotli), &[]), "br");
        assert_eq!(chosen(ALL, Some(Encoding::Zstd), &["*"]), "zstd");
        // Clients that did not request an encoding, such as curl, would not decode it.
        assert_eq!(chosen(mine, Some(Encoding::Gzip), &[]), "plain");
        assert_eq!(chosen(mine, Some(Encoding::Gzip), &["*"]), "plain");
        assert_eq!(chosen(mine, Some(Encoding::Gzip), &[""]), "none");
    }

    proptest! {
        #[test]
        fn nothing_panics(line in "[gzipbrstd;q=0-9., *]{0,60}") {
            let _chosen = chosen(ALL, None, &[&line]);
        }
    }
}
