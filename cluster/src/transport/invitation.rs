//! Join tokens: what lets a machine without the secret ask a peer for it.
//!
//! A token names the cluster's certificate authority, so the newcomer talks to no impostor, and carries a proof that is derived from
//! the secret, so any peer can verify it without having seen it before. How often it was used is for the [`JoinHandler`] to remember.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::BoxFuture;
use prost::Message;

use super::tls;
use crate::common::secret::{self, Secret};

const PREFIX: &str = "pj1_";

/// What a token allows.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Terms {
    /// Random.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// In seconds since 1970.
    #[prost(uint64, tag = "2")]
    pub expires: u64,
    /// How many machines may join with it.
    #[prost(uint32, tag = "3")]
    pub uses: u32,
}

/// Terms, and the proof that somebody with the secret has made them.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub(crate) struct Ticket {
    #[prost(message, required, tag = "1")]
    terms: Terms,
    #[prost(bytes = "vec", tag = "2")]
    proof: Vec<u8>,
}

/// A join token.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct Invitation {
    #[prost(message, required, tag = "1")]
    pub(crate) ticket: Ticket,
    /// The subject and the public key of the certificate authority, in DER.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) authority_name: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) authority_key: Vec<u8>,
    /// The peer ports of some members, as `host:port`.
    #[prost(string, repeated, tag = "4")]
    pub addresses: Vec<String>,
}

/// A text that is no join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a complete join token: copy all of it, from `{PREFIX}` to the end of the line"
)]
pub struct MalformedToken;

/// A machine with a valid token.
pub struct JoinRequest {
    /// Those of its token.
    pub terms: Terms,
    /// Its address.
    pub from: IpAddr,
    /// What it asks for.
    pub request: Vec<u8>,
}

/// Decides what a machine with a valid token gets, or why it gets nothing.
pub type JoinHandler =
    Arc<dyn Fn(JoinRequest) -> BoxFuture<'static, Result<Vec<u8>, String>> + Send + Sync>;

fn proof(secret: &Secret, terms: &Terms) -> Result<[u8; 16], secret::Error> {
    secret.derive(&[b"join token", &terms.encode_to_vec()])
}

impl Ticket {
    /// The terms, if they were made with one of `secrets`.
    pub(crate) fn verify(self, secrets: &[Secret]) -> Option<Terms> {
        let is_valid = |secret| {
            proof(secret, &self.terms).is_ok_and(|proof| {
                aws_lc_rs::constant_time::verify_slices_are_equal(&proof, &self.proof).is_ok()
            })
        };
        secrets.iter().any(is_valid).then_some(self.terms)
    }
}

impl Invitation {
    /// The document that counts the uses of join tokens. Each token has one entry, which grows with each use.
    pub const USES_DOCUMENT: &str = ".joins";

    /// A token of the cluster whose secrets are `lines`.
    pub fn new(lines: &[String], terms: Terms, addresses: Vec<String>) -> Result<Self, tls::Error> {
        let secrets = secret::parse(lines)?;
        let secret = secrets.first().ok_or(secret::Error::None)?;
        let authority = tls::trust_anchor(secret)?;
        Ok(Self {
            ticket: Ticket { proof: proof(secret, &terms)?.into(), terms },
            authority_name: authority.subject.to_vec(),
            authority_key: authority.subject_public_key_info.to_vec(),
            addresses,
        })
    }

    /// One word for a shell. Its checksum tells a token that was cut or mistyped from a wrong one.
    pub fn to_token(&self) -> String {
        let mut bytes = self.encode_to_vec();
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Ignores white space, which a wrapped line leaves in it.
    pub fn from_token(token: &str) -> Result<Self, MalformedToken> {
        let token: String = token.split_whitespace().collect();
        let bytes = token.strip_prefix(PREFIX).and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
        let bytes = bytes.ok_or(MalformedToken)?;
        let (message, sum) = bytes.split_last_chunk().ok_or(MalformedToken)?;
        let is_whole = crc32fast::hash(message).to_be_bytes() == *sum;
        Self::decode(message).ok().filter(|_| is_whole).ok_or(MalformedToken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invitation(secret: &[String]) -> Invitation {
        let terms = Terms { id: 7, expires: 1_800_000_000, uses: 1 };
        Invitation::new(secret, terms, vec!["10.0.0.1:7300".to_owned()]).unwrap()
    }

    #[test]
    fn only_unchanged_terms_of_the_same_secret_are_valid() {
        let [own, other] = [(); 2].map(|()| [secret::new_secret().unwrap()]);
        let secrets = secret::parse(&own).unwrap();
        let mut ticket = invitation(&own).ticket;
        assert_eq!(ticket.clone().verify(&secrets).map(|terms| terms.id), Some(7));
        assert_eq!(invitation(&other).ticket.verify(&secrets), None);
        ticket.terms.expires += 1;
        assert_eq!(ticket.verify(&secrets), None);
    }

    #[test]
    fn a_token_survives_a_line_break_but_no_cut() {
        let invitation = invitation(&[secret::new_secret().unwrap()]);
        let token = invitation.to_token();
        let (start, end) = token.split_at(80);
        assert!(Invitation::from_token(&format!(" {start}\r\n{end}\n")) == Ok(invitation));
        for length in 0..token.len() {
            assert!(Invitation::from_token(token.split_at(length).0).is_err(), "{length}");
        }
    }
}
