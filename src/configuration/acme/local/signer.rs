//! Generates a root, and signs server certificates with the key of a CA.

use std::net::IpAddr;
use std::time::Duration;

use der::asn1::BitString;
use der::{Any, Decode as _, Encode as _};
use pontoon_base::date;
use pontoon_config::local_names::Subtree;
use pontoon_config::name::is_dns_name;
use pontoon_config::value::Secret;
use pontoon_tls::Pair;
use pontoon_tls::certificate::private_key;
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    NameConstraints, PKCS_ECDSA_P256_SHA256, SigningKey as _,
};

use super::{Chain, Error};
use crate::keys::COMMON_NAME_MAX;
use crate::options::LocalCa;
use crate::packed::pem;
use crate::state::Issued;

/// The lifetime of a generated root, in seconds: ten years.
const ROOT_LIFETIME: u64 = 3650 * 24 * 3600;
/// How many seconds a certificate's validity begins in the past, for clients whose clock is behind.
const BACKDATE: u64 = 3600;
/// No root is generated before this time, the start of 2026. A machine without a battery for its clock starts in 1970,
/// and its root would be expired once the clock is set.
const PLAUSIBLE_TIME_MIN: u64 = 1_767_225_600;
const ORGANIZATION: &str = "Pontoon";
/// The position of the issuer among the fields of a certificate of version 3 (RFC 5280, 4.1).
const ISSUER_FIELD: usize = 3;

/// A CA with its key.
pub struct Signer {
    pub chain: Chain,
    key: KeyPair,
}

/// The keys need no comparison, because the certificate determines the key.
impl PartialEq for Signer {
    fn eq(&self, other: &Self) -> bool {
        self.chain == other.chain
    }
}

impl Signer {
    /// Loads a CA, and checks that the key matches. Both texts are PEM, and may be the same one.
    pub(super) fn new(certificates: &str, key: &str) -> Result<Self, Error> {
        Pair::from_pem(certificates, key)?;
        let key = KeyPair::try_from(&private_key(key).ok_or(Error::Malformed)?)?;
        Ok(Self { chain: Chain::read(certificates)?, key })
    }

    /// Generates a root that is valid only for `domains`, if there are any. `now` is in seconds since 1970.
    pub(super) fn generate(domains: &[Subtree], now: u64) -> Result<Self, Error> {
        if now < PLAUSIBLE_TIME_MIN {
            return Err(Error::Clock);
        }

        let mut params = CertificateParams::default();

        // The subject has a random part, because trust stores confuse roots that have the same subject.
        let name = format!("Pontoon local CA {:08x}", rand::random::<u32>());
        params.distinguished_name = subject(Some(&name));
        set_validity(&mut params, now - BACKDATE, now + ROOT_LIFETIME);
        // A path length of 0: the root signs server certificates directly, and no intermediate CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.name_constraints = (!domains.is_empty()).then(|| constraints(domains));

        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok(Self { chain: Chain::read(&params.self_signed(&key)?.pem())?, key })
    }

    /// Returns the key and the certificates in PEM, as they are stored.
    pub(super) fn to_pem_with_key(&self) -> Secret {
        (self.key.serialize_pem() + &self.chain.pem()).into()
    }

    /// Issues a server certificate with a new P-256 key. It does not outlive the CA. `now` is in seconds since 1970.
    pub(crate) fn issue(
        &self,
        names: &[String],
        options: &LocalCa,
        now: u64,
    ) -> Result<Issued, Error> {
        options.check()?;
        if self.chain.not_after() <= now {
            return Err(Error::Expired(date::rfc3339(self.chain.not_after())));
        }
        let domains = options.subtrees()?;
        if let Some(reason) = names.iter().find_map(|name| self.rejection_reason(name, &domains)) {
            let rejected =
                names.iter().filter(|name| self.rejection_reason(name, &domains).is_some());
            return Err(Error::Names { names: rejected.cloned().collect(), reason });
        }

        let mut params = CertificateParams::new(names)?;
        let main = names.iter().find(|name| name.parse::<IpAddr>().is_err());
        params.distinguished_name = subject(main.filter(|name| name.len() <= COMMON_NAME_MAX));
        let lifetime = options.certificates_duration.unsigned_abs() * 3600;
        // A short-lived certificate is backdated by at most a tenth of its lifetime.
        let start = now.saturating_sub(BACKDATE.min(lifetime / 10));
        // The last second counts as part of the lifetime (RFC 5280, 4.1.2.5).
        set_validity(&mut params, start, self.chain.not_after().min(start + lifetime - 1));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let chain = pem("CERTIFICATE", &self.sign(params, &key)?) + &self.chain.intermediates_pem();
        Ok(Issued { names: names.to_vec(), chain, key: key.serialize_pem().into() })
    }

    /// Returns why the options forbid a certificate for `name`, or why clients would reject it. `None` allows the name.
    fn rejection_reason(&self, name: &str, domains: &[Subtree]) -> Option<String> {
        let parent = name.strip_prefix("*.");
        if name.parse::<IpAddr>().is_err() && !is_dns_name(parent.unwrap_or(name)) {
            return Some("it is neither a host name nor an address".to_owned());
        }
        if parent.is_some_and(|parent| !parent.contains('.')) {
            return Some("clients reject a wildcard directly below a top-level domain".to_owned());
        }
        if !domains.is_empty() && !domains.iter().any(|domain| domain.contains(name)) {
            return Some("it is outside `localCA.domains`".to_owned());
        }
        let subject = self.chain.subject_forbidding(name)?;
        Some(format!("the name constraints of `{subject}` exclude it"))
    }

    /// Signs a certificate for `key`, and returns it in DER.
    ///
    /// rcgen cannot represent a name that repeats an attribute, such as `DC=corp, DC=example`. So it builds a draft
    /// with a placeholder as the issuer, into which the CA's subject is copied before the draft is signed again.
    fn sign(&self, mut params: CertificateParams, key: &KeyPair) -> Result<Vec<u8>, Error> {
        let signing = &self.chain.signing;
        params.use_authority_key_identifier_extension = !signing.key_identifier.is_empty();
        let mut issuer = CertificateParams::default();
        issuer.key_identifier_method = KeyIdMethod::PreSpecified(signing.key_identifier.clone());
        let draft = params.signed_by(key, &Issuer::new(issuer, &self.key))?;

        // Replace the issuer in the signed part (`tbsCertificate`) of the draft.
        let parts = Vec::<Any>::from_der(draft.der())?;
        let [content, algorithm, _signature] = parts.as_slice() else {
            return Err(Error::Malformed);
        };
        let mut fields = Vec::<Any>::from_der(&content.to_der()?)?;
        *fields.get_mut(ISSUER_FIELD).ok_or(Error::Malformed)? = Any::from_der(&signing.subject)?;
        let content = fields.to_der()?;

        // Sign that part again, and reassemble the certificate.
        let signature = BitString::from_bytes(&self.key.sign(&content)?)?.to_der()?;
        Ok(vec![Any::from_der(&content)?, algorithm.clone(), Any::from_der(&signature)?]
            .to_der()?)
    }
}

fn subject(common_name: Option<&String>) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationName, ORGANIZATION);
    if let Some(name) = common_name {
        subject.push(DnType::CommonName, name.as_str());
    }
    subject
}

fn set_validity(params: &mut CertificateParams, start: u64, end: u64) {
    params.not_before = date::utc(Duration::from_secs(start));
    params.not_after = date::utc(Duration::from_secs(end));
}

/// The permitted subtrees of a root for `domains`, sorted. A list of only networks would leave all names permitted, so
/// it gets the domain `invalid`, which has no hosts (RFC 6761).
pub(super) fn permitted(domains: &[Subtree]) -> Vec<Subtree> {
    let mut permitted = domains.to_vec();
    if !domains.is_empty() && domains.iter().all(|subtree| matches!(subtree, Subtree::Network(_))) {
        permitted.push(Subtree::Domain("invalid".to_owned()));
    }
    permitted.sort();
    permitted
}

/// The name constraints that limit a root to `domains`.
fn constraints(domains: &[Subtree]) -> NameConstraints {
    let network =
        |address, prefix| GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(address, prefix));
    let permitted = permitted(domains).into_iter().map(|subtree| match subtree {
        Subtree::Domain(domain) => GeneralSubtree::DnsName(domain),
        Subtree::Network(range) => network(range.network(), range.prefix_len()),
    });
    // A list of only domains would leave all IP addresses permitted, so `0.0.0.0/0` and `::/0` are excluded then.
    let excluded_subtrees = if domains.iter().all(|subtree| matches!(subtree, Subtree::Domain(_))) {
        vec![network(IpAddr::from([0_u8; 4]), 0), network(IpAddr::from([0_u8; 16]), 0)]
    } else {
        Vec::new()
    };
    NameConstraints { permitted_subtrees: permitted.collect(), excluded_subtrees }
}
