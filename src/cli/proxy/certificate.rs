//! The certificate of a name that no public authority knows, kept for the next start.
//!
//! An authority signs it and its key is forgotten at once: whoever trusts that authority trusts this one certificate, and
//! nobody can make another.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use pontoon_base::{clock, date};
use pontoon_tls::Pair;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

/// How long it is good for: browsers refuse longer ones.
const LIFETIME: Duration = Duration::from_hours(397 * 24);
/// A new one is made when the old one has less than this left.
const LEFT_MIN: Duration = Duration::from_hours(30 * 24);

/// The files of a certificate.
pub(super) struct Files {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    /// What browsers and other clients can be told to trust.
    pub(super) authority: PathBuf,
}

/// That of `host`, made where there is none yet.
pub(super) fn of(host: &str, folder: &Path) -> anyhow::Result<Files> {
    let file = |end: &str| folder.join(format!("{host}{end}"));
    let files =
        Files { certificate: file(".pem"), key: file(".key"), authority: file("-authority.pem") };
    if !is_good(&files, host) {
        fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
        make(&files, host)?;
    }
    Ok(files)
}

fn is_good(files: &Files, host: &str) -> bool {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let pair = read(&files.certificate).zip(read(&files.key));
    let pair = pair.and_then(|(certificate, key)| Pair::from_pem(&certificate, &key).ok());
    let until = date::utc(clock::now() + LEFT_MIN).unix_timestamp();
    files.authority.is_file()
        && pair.is_some_and(|pair| pair.not_after > until && pair.names.iter().any(|it| it == host))
}

fn make(files: &Files, host: &str) -> anyhow::Result<()> {
    let dated = |mut params: CertificateParams, name: String| {
        params.not_before = date::utc(clock::now()) - Duration::from_hours(24);
        params.not_after = date::utc(clock::now()) + LIFETIME;
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let mut authority = dated(CertificateParams::default(), format!("Pontoon, only for {host}"));
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let signer = KeyPair::generate()?;
    let trusted = authority.self_signed(&signer)?.pem();

    let mut names = vec![host.to_owned()];
    if host == "localhost" {
        names.extend(["127.0.0.1".to_owned(), "::1".to_owned()]);
    }
    let mut leaf = dated(CertificateParams::new(names)?, host.to_owned());
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate()?;
    let certificate = leaf.signed_by(&key, &Issuer::new(authority, signer))?.pem();

    write(&files.key, &key.serialize_pem(), 0o600)?;
    write(&files.certificate, &certificate, 0o644)?;
    write(&files.authority, &trusted, 0o644)
}

fn write(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let written = || {
        let mut options = fs::OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())
    };
    written().with_context(|| format!("writing {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_made_once() {
        let folder = tempfile::tempdir().unwrap();
        let read = |files: &Files| fs::read_to_string(&files.certificate).unwrap();
        let first = of("a.localhost", folder.path()).unwrap();
        let text = read(&first);
        assert_eq!(read(&of("a.localhost", folder.path()).unwrap()), text);
        fs::copy(&first.certificate, folder.path().join("b.localhost.pem")).unwrap();
        fs::copy(&first.key, folder.path().join("b.localhost.key")).unwrap();
        fs::copy(&first.authority, folder.path().join("b.localhost-authority.pem")).unwrap();
        let other = of("b.localhost", folder.path()).unwrap();
        assert_ne!(read(&other), text, "that of another name does not do");
    }
}
