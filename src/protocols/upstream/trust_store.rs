//! The CA certificates that verify servers, and where the system keeps its own.
//!
//! As in Go, the system has a bundle (`SSL_CERT_FILE`) and directories (`SSL_CERT_DIR`). Differs: `SSL_CERT_FILE` also disables
//! the default directories, so that it can restrict trust. Mozilla's list replaces a missing bundle.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;
use std::sync::OnceLock;
use std::{env, fs};

use pontoon_config::encoding::lines_of;
use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tracing::warn;

/// The first that has certificates is used.
const BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

#[derive(Debug)]
pub(crate) struct TrustStore {
    pub(crate) roots: RootCertStore,
    /// Kept whole, because a server may present one of them as its own certificate.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}

impl TrustStore {
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        Self { roots, certificates }
    }

    /// The first call reads the files.
    pub(crate) fn system() -> &'static Self {
        static SYSTEM: OnceLock<TrustStore> = OnceLock::new();
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        SYSTEM.get_or_init(|| {
            Self::load(variable("SSL_CERT_FILE").as_deref(), variable("SSL_CERT_DIR").as_deref())
        })
    }

    fn load(file: Option<&OsStr>, directories: Option<&OsStr>) -> Self {
        let named = file.and_then(|file| pem_blocks(file.as_ref()));
        if let (Some(file), None) = (file, &named) {
            warn!(?file, "SSL_CERT_FILE names no readable PEM certificate; using the default CAs");
        }
        let bundle = named.or_else(|| BUNDLES.iter().find_map(|path| pem_blocks(path.as_ref())));
        let has_bundle = bundle.is_some();
        // The directories mostly repeat the bundle, so duplicates are removed before decoding.
        let mut blocks = bundle.unwrap_or_default();
        let directories = directories.or(file.is_none().then_some(OsStr::new(DIRECTORIES)));
        let entries = directories.into_iter().flat_map(env::split_paths).flat_map(fs::read_dir);
        let paths = entries.flatten().flatten().map(|entry| entry.path());
        blocks.extend(
            paths.filter(|path| path.is_file()).filter_map(|path| pem_blocks(&path)).flatten(),
        );
        let decoded = blocks.iter().flat_map(|pem| CertificateDer::from_pem_slice(pem.as_bytes()));
        let mut store = Self::new(decoded.collect());
        if !has_bundle {
            store.roots.roots.extend_from_slice(webpki_roots::TLS_SERVER_ROOTS);
        }
        store
    }
}

/// The certificates in a file, if it has any.
fn pem_blocks(path: &Path) -> Option<BTreeSet<String>> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    let text = lines_of(&fs::read(path).ok()?).ok()?;
    let blocks: BTreeSet<_> =
        text.split(BEGIN).skip(1).map(|rest| [BEGIN, rest].concat()).collect();
    (!blocks.is_empty()).then_some(blocks)
}
