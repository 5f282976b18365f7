//! Keys that verify tokens (RFC 7517, 7518). A key has one kind, so no token can have a public key taken for a shared secret.

use aws_lc_rs::hmac;
use aws_lc_rs::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pontoon_ai::json::{items, text};
use serde_json::Value;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::SubjectPublicKeyInfo;

pub(super) struct Key {
    /// Empty ones fit any token.
    id: String,
    algorithm: String,
    material: Material,
}

enum Material {
    Secret(Vec<u8>),
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// As in a certificate: a point, or RSA's numbers in DER.
    Public(Vec<u8>),
}

/// A token whose signature is not checked yet.
pub(super) struct Token<'a> {
    header: Value,
    pub(super) claims: Value,
    signed: &'a [u8],
    signature: Vec<u8>,
}

fn decoded(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

impl<'a> Token<'a> {
    pub(super) fn parse(token: &'a str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let object = |part| serde_json::from_slice(&decoded(part)?).ok().filter(Value::is_object);
        // No extension is understood here.
        let header = object(header).filter(|header| header.get("crit").is_none())?;
        Some(Self {
            header,
            claims: object(claims)?,
            signed: signed.as_bytes(),
            signature: decoded(signature)?,
        })
    }

    pub(super) fn is_signed_by(&self, keys: &[Key]) -> bool {
        let header = &self.header;
        let (id, algorithm) = (text(&header["kid"]), text(&header["alg"]));
        let fits = |own: &str, told: &str| own.is_empty() || told.is_empty() || own == told;
        keys.iter().any(|key| {
            fits(&key.id, id)
                && fits(&key.algorithm, algorithm)
                && self.verify(&key.material, algorithm).is_some()
        })
    }

    fn verify(&self, key: &Material, algorithm: &str) -> Option<()> {
        match key {
            Material::Secret(secret) => {
                let hash = match algorithm {
                    "HS256" => hmac::HMAC_SHA256,
                    "HS384" => hmac::HMAC_SHA384,
                    "HS512" => hmac::HMAC_SHA512,
                    _ => return None,
                };
                hmac::verify(&hmac::Key::new(hash, secret), self.signed, &self.signature)
            }
            Material::Rsa(numbers) => numbers.verify(rsa(algorithm)?, self.signed, &self.signature),
            Material::Public(bytes) => {
                let scheme: &dyn VerificationAlgorithm = match algorithm {
                    "ES256" => &signature::ECDSA_P256_SHA256_FIXED,
                    "ES384" => &signature::ECDSA_P384_SHA384_FIXED,
                    "ES512" => &signature::ECDSA_P521_SHA512_FIXED,
                    "EdDSA" | "Ed25519" => &signature::ED25519,
                    _ => rsa(algorithm)?,
                };
                UnparsedPublicKey::new(scheme, bytes).verify(self.signed, &self.signature)
            }
        }
        .ok()
    }
}

fn rsa(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

impl Key {
    fn new(material: Material) -> Self {
        Self { id: String::new(), algorithm: String::new(), material }
    }

    pub(super) fn secret(secret: Vec<u8>) -> Self {
        Self::new(Material::Secret(secret))
    }

    /// Public keys and certificates.
    pub(super) fn of_pem(text: &str) -> Vec<Self> {
        let key = |pem: Pem| {
            let bytes = match pem.label.as_str() {
                "PUBLIC" | "PUBLIC KEY" => SubjectPublicKeyInfo::from_der(&pem.contents)
                    .ok()?
                    .1
                    .subject_public_key
                    .data
                    .to_vec(),
                "CERTIFICATE" => {
                    pem.parse_x509().ok()?.public_key().subject_public_key.data.to_vec()
                }
                "RSA PUBLIC KEY" => pem.contents,
                _ => return None,
            };
            Some(Self::new(Material::Public(bytes)))
        };
        Pem::iter_from_buffer(text.trim().as_bytes())
            .map_while(Result::ok)
            .filter_map(key)
            .collect()
    }

    /// The public keys for signatures in a JWK set.
    pub(super) fn of_set(set: &Value) -> Vec<Self> {
        let key = |jwk: &Value| {
            let part = |name: &str| decoded(jwk[name].as_str()?);
            let number =
                |name| Some(part(name)?.into_iter().skip_while(|byte| *byte == 0).collect());
            let material = match text(&jwk["kty"]) {
                _ if jwk["use"] == "enc" => return None,
                "RSA" => Material::Rsa(RsaPublicKeyComponents { n: number("n")?, e: number("e")? }),
                "EC" => Material::Public([vec![4], part("x")?, part("y")?].concat()),
                "OKP" if jwk["crv"] == "Ed25519" => Material::Public(part("x")?),
                _ => return None,
            };
            Some(Self {
                id: text(&jwk["kid"]).to_owned(),
                algorithm: text(&jwk["alg"]).to_owned(),
                material,
            })
        };
        items(&set["keys"]).iter().filter_map(key).collect()
    }
}
