//! The header that passes the authenticated user to the server: the option `headerField` of `basicAuth` and `digestAuth`.

use ::http::{HeaderName, HeaderValue};
use pontoon_http::fields::canonical;
use pontoon_http::{HeaderCase, Request};

use super::claimed::{Names, claim};

/// A header for the user's name.
pub struct UserField {
    name: HeaderName,
    claimed: Names,
    /// The configured spelling, if it is not Go's canonical one. HTTP/1 servers receive it unchanged.
    spelled: Option<HeaderCase>,
}

impl UserField {
    /// Returns `None` for an empty name, and an error for an invalid one.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        if text.is_empty() {
            return Ok(None);
        }
        let name = HeaderName::try_from(text)
            .map_err(|error| format!("option `headerField`: `{text}`: {error}"))?;
        let spelled = (canonical(name.as_str()) != text).then(|| HeaderCase(text.into()));
        Ok(Some(Self { claimed: name.clone().into(), name, spelled }))
    }

    /// Sets the header to `user`, replacing any value from the client.
    pub fn put(&self, request: &mut Request, user: HeaderValue) {
        claim(request, &self.claimed, |headers| headers.insert(&self.name, user));
        if let Some(spelled) = &self.spelled {
            request.extensions_mut().insert(spelled.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{header, request};

    #[test]
    fn the_name_is_written_as_the_options_have_it() {
        for (text, spelled) in [("X-WebAuth-User", true), ("X-Remote-User", false)] {
            let field = UserField::parse(text).unwrap().unwrap();
            let mut request = request("GET", "/", &[("x-webauth-user", "root")]);
            field.put(&mut request, HeaderValue::from_static("ann"));
            assert_eq!(header(request.headers(), text), "ann");
            let found =
                request.extensions_mut().get::<HeaderCase>().map(|found| found.0.to_string());
            assert_eq!(found, spelled.then(|| text.to_owned()));
        }
        assert!(UserField::parse("").unwrap().is_none());
    }
}
