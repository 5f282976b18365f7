//! Tests of signing, and of the records that keep one root.

use pontoon_state::command::Operation;
use pontoon_state::level;
use pontoon_state::records::{Kind, Write};
use rcgen::{CertificateParams, KeyPair};

use super::*;
use crate::acme_store::testing::Memory;
use crate::acme_store::{AcmeStore as _, Batch};
use crate::leaf::Leaf;

const NOW: u64 = 1_800_000_000;
const DAY: u64 = 24 * 3600;

fn options(domains: &[&str]) -> LocalCa {
    LocalCa { domains: domains.iter().map(|&it| it.to_owned()).collect(), ..LocalCa::default() }
}

fn issue(signer: &Signer, options: &LocalCa, name: &str, now: u64) -> Result<Leaf, Error> {
    Ok(Leaf::from_pem(&signer.issue(&[name.to_owned()], options, now)?.chain).unwrap())
}

fn cluster() -> Memory {
    let acme_store = Memory::new();
    acme_store.apply(Operation::RaiseLevel(level::LOCAL_CA)).unwrap();
    acme_store
}

/// Adds the records that `acme_store` lacks, as a restore does.
fn restore(acme_store: &Memory, backup: &crate::inventory::Inventory) {
    for (key, record) in backup.records().table(Kind::Authorities).records() {
        if acme_store.inventory().records().table(Kind::Authorities).get(key).is_none() {
            let write = Write::put(Kind::Authorities, &**key, record.value.clone());
            acme_store.store(Batch::of_record(write)).unwrap();
        }
    }
}

#[test]
fn a_certificate_lives_at_most_825_days_and_never_longer_than_its_root() {
    let signer = Signer::generate(&[], NOW).unwrap();
    let longest = LocalCa { certificates_duration: HOURS_MAX, ..LocalCa::default() };
    let leaf = issue(&signer, &longest, "a.lan", NOW).unwrap();
    assert_eq!(leaf.not_after - leaf.not_before + 1, 825 * DAY);
    assert!(leaf.not_before < NOW);
    assert!(leaf.identifier.starts_with(&signer.chain.key_identifier()));
    let too_long = LocalCa { certificates_duration: HOURS_MAX + 1, ..LocalCa::default() };
    assert!(matches!(issue(&signer, &too_long, "a.lan", NOW), Err(Error::Duration)));
    let end = signer.chain.not_after();
    assert_eq!(issue(&signer, &longest, "a.lan", end - DAY).unwrap().not_after, end);
    assert!(matches!(issue(&signer, &longest, "a.lan", end), Err(Error::Expired(_))));
}

#[test]
fn a_root_and_its_certificates_have_p256_keys() {
    let signer = Signer::generate(&[], NOW).unwrap();
    let issued = signer.issue(&["a.lan".to_owned()], &options(&[]), NOW).unwrap();
    for pem in [signer.to_pem_with_key(), issued.key] {
        let key = KeyPair::from_pem(pem.expose()).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}

#[test]
fn a_constrained_root_permits_nothing_else_of_either_type() {
    let names = ["a.lan", "*.a.lan", "a.example", "10.0.0.1", "192.0.2.1", "fd00::1"];
    for (domains, expected) in [
        (&[][..], [true; 6]),
        (&["lan"], [true, true, false, false, false, false]),
        (&["10.0.0.0/8"], [false, false, false, true, false, false]),
        (&["fd00::/8", "lan"], [true, true, false, false, false, true]),
    ] {
        let subtrees = options(domains).subtrees().unwrap();
        let signer = Signer::generate(&subtrees, NOW).unwrap();
        let issued = names.map(|name| issue(&signer, &options(&[]), name, NOW).is_ok());
        assert_eq!(issued, expected, "{domains:?}");
        assert!(signer.chain.is_constrained_to(&subtrees));
        assert!(!signer.chain.is_constrained_to(&options(&["other"]).subtrees().unwrap()));
    }
}

#[test]
fn names_that_the_options_or_clients_reject_are_not_issued() {
    let signer = Signer::generate(&[], NOW).unwrap();
    for name in ["a.example", "*.lan", "a b.lan", "a.*.lan"] {
        let error = issue(&signer, &options(&["lan"]), name, NOW).unwrap_err();
        assert!(error.is_about(name), "{error}");
    }
}

#[test]
fn only_a_ca_with_its_own_key_can_sign() {
    let key = KeyPair::generate().unwrap();
    let server = CertificateParams::default().self_signed(&key).unwrap().pem();
    assert!(matches!(Signer::new(&server, &key.serialize_pem()), Err(Error::NoCa(_))));
    let [one, other] = [NOW; 2].map(|now| Signer::generate(&[], now).unwrap());
    assert!(matches!(
        Signer::new(&one.chain.pem(), other.to_pem_with_key().expose()),
        Err(Error::Pair(_))
    ));
    let unrelated = one.chain.pem() + &other.chain.pem();
    assert!(matches!(
        Signer::new(&unrelated, one.to_pem_with_key().expose()),
        Err(Error::Order(_))
    ));
    assert!(matches!(Signer::generate(&[], DAY), Err(Error::Clock)));
}

#[tokio::test]
async fn leaders_that_both_find_no_root_end_up_with_the_same() {
    let (acme_store, options) = (cluster(), options(&[]));
    let establish = || root::load_or_create_in_cluster(&acme_store, "local", &options);
    let (one, other) = tokio::join!(establish(), establish());
    assert_eq!(one.unwrap().chain, other.unwrap().chain);
    assert_eq!(acme_store.inventory().records().table(Kind::Authorities).records().len(), 2);
}

#[tokio::test]
async fn a_restore_brings_back_an_earlier_root_but_not_a_replaced_one() {
    let (old, options) = (cluster(), options(&[]));
    let first = Signer::generate(&[], NOW - 365 * DAY).unwrap();
    let write = Write::put(
        Kind::Authorities,
        format!("local/root-{:020}", first.chain.not_before()),
        first.to_pem_with_key().expose().to_owned(),
    );
    old.store(Batch::of_record(write)).unwrap();
    let backup = old.inventory();

    let new = cluster();
    assert_ne!(
        root::load_or_create_in_cluster(&new, "local", &options).await.unwrap().chain,
        first.chain
    );
    restore(&new, &backup);
    assert_eq!(
        root::load_or_create_in_cluster(&new, "local", &options).await.unwrap().chain,
        first.chain
    );

    let (successor, batch) = root::replace(&backup, "local", &options, true).unwrap();
    old.store(batch).unwrap();
    restore(&old, &backup);
    assert_eq!(root::chain(&old.inventory(), "local", &options), Some(successor));
}
