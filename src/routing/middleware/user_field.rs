//! The header that tells a server who has logged in: option `headerField` of `basicAuth` and `digestAuth`.

use ::http::{HeaderName, HeaderValue};
use pontoon_http::fields::canonical;
use pontoon_http::{HeaderCase, Request};

use super::claimed::{Names, claim};

/// A header for the user's name.
pub struct UserField {
    name: HeaderName,
    claimed: Names,
    /// As the options write it, where that is not how Go writes it: servers of HTTP/1 get it so.
    spelled: Option<HeaderCase>,
}

impl UserField {
    /// `None` for an empty name; an error for what is no name of a header.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        if text.is_empty() {
            return Ok(None);
        }
        let name = HeaderName::try_from(text)
            .map_err(|error| format!("option `headerField`: `{text}`: {error}"))?;
        let spelled = (canonical(name.as_str()) != text).then(|| HeaderCase(text.into()));
        Ok(Some(Self { claimed: name.clone().into(), name, spelled }))
    }

    /// Puts `user` there, in the place of whatever the client says.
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
