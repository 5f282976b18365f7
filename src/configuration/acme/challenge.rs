//! Challenges of an authority (RFC 8555 §8), and who answers them.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use pontoon_async_methods::async_methods;
use sha2::{Digest as _, Sha256};

/// What an authority wants to see before it believes that a name is ours.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Challenge {
    /// The name in lower case, without `*.`.
    pub name: String,
    /// The authority's.
    pub token: String,
    /// Token and thumbprint of the account's key (RFC 8555 §8.1).
    pub key_authorization: String,
}

impl Challenge {
    /// SHA-256 of the key authorization: what TLS-ALPN-01 shows.
    pub(crate) fn digest(&self) -> [u8; 32] {
        Sha256::digest(&self.key_authorization).into()
    }

    /// What DNS-01 puts into the TXT record `_acme-challenge.NAME`.
    pub(crate) fn txt(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(self.digest())
    }
}

/// Why a challenge could not be answered. The text is shown to operators: it names the object, and holds no secret.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct SolveError(pub String);

/// Answers challenges of one kind.
#[async_methods]
pub(crate) trait Solver: Send + Sync {
    /// As authorities call it: `http-01`, `tls-alpn-01`, `dns-01`.
    fn kind(&self) -> &'static str;

    /// Whether an answer may be the only one that can be there: then the next comes when it has been taken away.
    fn is_alone(&self) -> bool {
        false
    }

    /// Puts the answer where the authority looks, and returns when it is to be seen there. The same challenge may come
    /// again, after a leader has ended in the middle; of one name there may be several at once.
    async fn present(&self, challenge: &Challenge) -> Result<(), SolveError>;

    /// Takes the answer away. One that is not there is no mistake.
    async fn clean_up(&self, challenge: &Challenge) -> Result<(), SolveError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 8555 §8.4.
    #[test]
    fn a_record_holds_the_digest_of_the_key_authorization() {
        let challenge = Challenge {
            name: "www.example.org".to_owned(),
            token: "evaGxfADs6pSRb2LAv9IZf17Dt3juxGJ-PCt92wr-oA".to_owned(),
            key_authorization: "a.b".to_owned(),
        };
        let digest = Sha256::digest("a.b");
        assert_eq!(BASE64_URL_SAFE_NO_PAD.decode(challenge.txt()).unwrap(), digest[..]);
    }
}
