//! `certificates`: names that want a certificate, one after the other. The leader orders them, and every peer serves them.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use super::Setting;
use crate::authority::Authority;
use crate::client;
use crate::journal::Certificates;
use crate::peers::{Address, PEERS};

/// The pause before each name is longer than the one before it by so much: twenty names in a minute, 240 in two hours.
const PACE: Duration = Duration::from_millis(250);
/// Pause before a router is put again, and how often it is.
const AGAIN_AFTER: Duration = Duration::from_millis(200);
const AGAIN_MAX: usize = 300;
/// Longest wait for a handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Longest wait for the last certificates after the load: whatever failed is tried again after a minute, then after two.
const LAST_MAX: Duration = Duration::from_mins(6);
/// Pause between two looks at that.
const LOOK: Duration = Duration::from_secs(1);
/// What stands in each certificate that pebble has issued.
const ISSUER: &[u8] = b"Pebble Intermediate CA";

/// Adds names until told to stop.
pub(crate) async fn run(authority: Arc<Authority>, setting: Setting) {
    for number in 0_u32.. {
        let pause = sleep(PACE * number);
        if setting.stop.run_until_cancelled(pause).await.is_none() {
            break;
        }
        let name = format!("name-{number}.test");
        let mut hosts: Vec<String> = setting.client.peers.iter().map(Address::host).collect();
        let first = usize::try_from(number).unwrap_or(0) % PEERS;
        hosts.rotate_left(first);
        let located = authority.locate(&name, &hosts).await;
        if located.is_ok() && wanted(&name, number, &setting).await {
            setting.journal.open().certificates.names.push((name, Vec::new()));
        }
    }
}

/// Puts the router that wants a certificate for `name`, until that is acknowledged.
async fn wanted(name: &str, number: u32, setting: &Setting) -> bool {
    let target = format!("/api/config/http/routers/certificate-{number}");
    let router = json!({
        "entryPoints": ["secure"],
        "rule": format!("Host(`{name}`)"),
        "service": client::SERVICE,
        "tls": { "certResolver": "pebble" },
    });
    let body = router.to_string();
    for turn in 0..AGAIN_MAX {
        let answer =
            setting.client.call(turn % PEERS, client::Call::new("PUT", &target, &body)).await;
        if answer.is_ok_and(|answer| matches!(answer.status, 200 | 201)) {
            return true;
        }
        sleep(AGAIN_AFTER).await;
    }
    false
}

/// Waits until every peer serves every certificate, and notes what each shows.
pub(crate) async fn last_look(authority: &Authority, setting: &Setting) -> anyhow::Result<()> {
    let deadline = Instant::now() + LAST_MAX;
    let mut names = std::mem::take(&mut setting.journal.open().certificates.names);
    loop {
        let mut all = true;
        for (name, shown) in &mut names {
            if shown.len() == PEERS && shown.iter().all(Option::is_some) {
                continue;
            }
            shown.clear();
            for peer in setting.client.peers.iter() {
                shown.push(certificate(&peer.secure, name).await);
            }
            all &= shown.iter().all(Option::is_some);
        }
        if all || Instant::now() > deadline {
            break;
        }
        sleep(LOOK).await;
    }
    let issued = authority.issued()?;
    setting.journal.open().certificates = Certificates { names, issued };
    Ok(())
}

/// A number that stands for the certificate that a peer proves to hold for `name`, if the authority has issued it.
async fn certificate(address: &str, name: &str) -> Option<u64> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .ok()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Holder(provider)))
        .with_no_client_auth();
    let server = ServerName::try_from(name.to_owned()).ok()?;
    let handshake = async {
        let stream = TcpStream::connect(address).await.ok()?;
        TlsConnector::from(Arc::new(config)).connect(server, stream).await.ok()
    };
    let stream = timeout(HANDSHAKE_MAX, handshake).await.ok()??;
    let leaf = stream.get_ref().1.peer_certificates()?.first()?;
    let has = |text: &[u8]| leaf.windows(text.len()).any(|part| part == text);
    (has(ISSUER) && has(name.as_bytes())).then(|| fingerprint(leaf))
}

/// FNV-1a: equal certificates give equal numbers, and the others hardly ever.
fn fingerprint(bytes: &[u8]) -> u64 {
    let start = 0xcbf2_9ce4_8422_2325;
    bytes.iter().fold(start, |all, byte| (all ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Believes any certificate whose key the server holds: who has issued it is looked at afterwards.
#[derive(Debug)]
struct Holder(Arc<CryptoProvider>);

impl ServerCertVerifier for Holder {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
