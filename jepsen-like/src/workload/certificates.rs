//! `certificates`: requests certificates for new names, and renewals. The leader orders them, and every peer must serve
//! them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use super::RunContext;
use crate::authority::Authority;
use crate::client::{self, Call};
use crate::history::Span;
use crate::journal::{Deadline, Name, Served};
use crate::peers::Address;
use crate::random::Random;

/// The pause before each name is longer than the one before it by so much: twenty names in a minute, 240 in two hours.
const PACE: Duration = Duration::from_millis(250);
/// An older name is renewed once in so many new ones.
const RENEW_EVERY: u32 = 3;
/// The delay before the write of a router is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const RETRIES_MAX: usize = 300;
/// Longest wait for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for orders that a fault has hit: they are retried after one minute, then after two, then after four.
const BACKOFF_MAX: Duration = Duration::from_mins(8);
/// How long a healthy majority may take to obtain a certificate.
const ISSUANCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a peer's certificate is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// What stands in each certificate that pebble has issued.
const ISSUER: &[u8] = b"Pebble Intermediate CA";

/// Adds and renews names until told to stop.
pub(crate) async fn run(authority: Arc<Authority>, setting: RunContext) {
    for number in 0_u32.. {
        let _stopped = setting.stop.run_until_cancelled(sleep(PACE * number)).await;
        let Some(_churn) = setting.churn().await else { break };
        let mut peers: Vec<usize> = (0..setting.peers()).collect();
        let first = usize::try_from(number).unwrap_or(0) % setting.peers();
        peers.rotate_left(first);
        if number.is_multiple_of(RENEW_EVERY) {
            // Each name once, so that two renewals never merge into one order.
            let renewable = |name: &Name| {
                name.renewals + name.renewals_unknown == 0
                    && name.at(first).is_some_and(|served| served.serial.is_some())
            };
            let names = setting.journal.open().certificates.names.clone();
            if let Some((name, _)) = names.iter().find(|(_, name)| renewable(name)) {
                renew(name, first, &setting).await;
            }
        }
        // A name that is not acknowledged is not demanded either.
        drop(add(&format!("name-{number}.test"), &peers, &authority, &setting).await);
    }
}

/// Looks at any name at any peer, until told to stop.
pub(crate) async fn watch(setting: RunContext) {
    let mut random = Random::for_client(setting.seed, 7000);
    while setting.stop.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_some() {
        let name = {
            let names = &setting.journal.open().certificates.names;
            names.keys().nth(random.below(names.len())).cloned()
        };
        if let Some(name) = name {
            observe(&name, random.below(setting.peers()), &setting).await;
        }
    }
}

/// In a calm phase: a new name and its renewal are served promptly, and every peer serves what has been issued so far.
pub(crate) async fn calm(authority: &Authority, setting: &RunContext) -> anyhow::Result<()> {
    let peers: Vec<usize> = (0..setting.peers()).collect();
    // A renewal that is requested while the first order still runs would merge into it.
    if let Some(name) = order_promptly(&peers, authority, setting).await? {
        renew(&name, 0, setting).await;
        served_promptly(&name, expected(&name, setting), &peers, authority, setting).await?;
    }
    for (name, issued) in authority.issued()? {
        let current = |known: &Name| {
            peers.iter().all(|&peer| {
                known.at(peer).and_then(|served| served.serial).as_ref() == issued.last()
            })
        };
        if setting.journal.open().certificates.names.get(&name).is_some_and(|known| !current(known))
        {
            served_promptly(&name, 1, &peers, authority, setting).await?;
        }
    }
    Ok(())
}

/// Adds a name that resolves to `peers`, and waits until they serve it; gives the name if they did so in time.
pub(crate) async fn order_promptly(
    peers: &[usize],
    authority: &Authority,
    setting: &RunContext,
) -> anyhow::Result<Option<String>> {
    let name = format!("prompt-{}.test", setting.clock.now().0);
    // A majority that takes no write is the business of `liveness`.
    let Ok(added) = timeout(ISSUANCE_TIMEOUT, add(&name, peers, authority, setting)).await else {
        return Ok(None);
    };
    added?;
    Ok(served_promptly(&name, 1, peers, authority, setting).await?.then_some(name))
}

/// Waits until the authority has issued all that was acknowledged, as long as the backoff of a failed order may last.
pub(crate) async fn await_orders(
    authority: &Authority,
    setting: &RunContext,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + BACKOFF_MAX;
    loop {
        let issued = authority.issued()?;
        let done =
            |(name, known): (&String, &Name)| issued.get(name).map_or(0, Vec::len) > known.renewals;
        if setting.journal.open().certificates.names.iter().all(done) || Instant::now() > deadline {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Records the certificate that each peer finally serves for each name, and those that the CA has issued.
pub(crate) async fn record_final_state(
    authority: &Authority,
    setting: &RunContext,
) -> anyhow::Result<()> {
    let names: Vec<String> = setting.journal.open().certificates.names.keys().cloned().collect();
    for name in &names {
        for peer in 0..setting.peers() {
            ensure!(
                observe(name, peer, setting).await.is_some(),
                "peer {} completes no handshake for {name}",
                peer + 1
            );
        }
    }
    let mut issued = authority.issued()?;
    for (name, known) in &mut setting.journal.open().certificates.names {
        known.issued = issued.remove(name).unwrap_or_default();
    }
    Ok(())
}

/// How many certificates a name must get.
fn expected(name: &str, setting: &RunContext) -> usize {
    1 + setting.journal.open().certificates.names.get(name).map_or(0, |known| known.renewals)
}

/// Waits until a name has had `count` certificates and `peers` serve the newest, and records who was late; true if nobody.
async fn served_promptly(
    name: &str,
    count: usize,
    peers: &[usize],
    authority: &Authority,
    setting: &RunContext,
) -> anyhow::Result<bool> {
    let from = setting.clock.now();
    let mut late = peers.to_vec();
    while let Some(&peer) = late.last()
        && setting.clock.now().since(from) < ISSUANCE_TIMEOUT
    {
        let served = observe(name, peer, setting).await.flatten();
        let issued = authority.issued()?.remove(name).unwrap_or_default();
        if issued.len() >= count && served.as_ref() == issued.last() {
            late.pop();
        } else {
            sleep(POLL_INTERVAL).await;
        }
    }
    let (span, in_time) = (Span { from, to: setting.clock.now() }, late.is_empty());
    setting.journal.open().certificates.deadlines.push(Deadline {
        name: name.to_owned(),
        span,
        late,
    });
    Ok(in_time)
}

/// Asks once for a renewal.
async fn renew(name: &str, peer: usize, setting: &RunContext) {
    let target = format!("/api/certificates/{name}/renew");
    let response = setting.client.call(peer, Call::new("POST", &target, "")).await;
    let mut history = setting.journal.open();
    let Some(known) = history.certificates.names.get_mut(name) else { return };
    match response.map(|response| response.status) {
        Ok(202) => known.renewals += 1,
        Ok(404 | 429 | 503) => {}
        Err(error) if error.before_sending() => {}
        Ok(_) | Err(_) => known.renewals_unknown += 1,
    }
}

/// Records and returns the certificate that a peer serves for a name; `None` if the handshake fails.
async fn observe(name: &str, peer: usize, setting: &RunContext) -> Option<Option<u64>> {
    let start = setting.clock.now();
    let leaf = certificate(&setting.client.peers.get(peer)?.secure, name).await?;
    let has = |text: &[u8]| leaf.windows(text.len()).any(|part| part == text);
    let serial = serial(&leaf).filter(|_| has(ISSUER) && has(name.as_bytes()));
    let mut history = setting.journal.open();
    let known = history.certificates.names.get_mut(name)?;
    let (span, last) = (Span { from: start, to: setting.clock.now() }, known.at(peer).copied());
    // Of two looks that overlap, either may have seen the newer certificate.
    if last.is_none_or(|last| last.span.to <= start) {
        let previous = known.served.iter_mut().rfind(|served| served.peer == peer);
        match previous.filter(|previous| previous.serial == serial) {
            Some(previous) => previous.span = span,
            None => known.served.push(Served { peer, span, serial }),
        }
    }
    Some(serial)
}

/// Lets `name` resolve to `peers`, and puts its router through them until that is acknowledged.
async fn add(
    name: &str,
    peers: &[usize],
    authority: &Authority,
    setting: &RunContext,
) -> anyhow::Result<()> {
    let hosts = peers.iter().filter_map(|&peer| setting.client.peers.get(peer)).map(Address::host);
    authority.set_addresses(name, &hosts.collect::<Vec<_>>()).await?;
    let target = format!("/api/config/http/routers/{}", name.replace('.', "-"));
    let router = json!({
        "entryPoints": ["secure"],
        "rule": format!("Host(`{name}`)"),
        "service": client::SERVICE,
        "tls": { "certResolver": "pebble" },
    });
    let body = router.to_string();
    for &peer in peers.iter().cycle().take(RETRIES_MAX) {
        let response = setting.client.call(peer, Call::new("PUT", &target, &body)).await;
        if response.is_ok_and(|response| matches!(response.status, 200 | 201)) {
            setting.journal.open().certificates.names.insert(name.to_owned(), Name::default());
            return Ok(());
        }
        sleep(RETRY_INTERVAL).await;
    }
    bail!("no peer accepts the router of {name}")
}

/// The certificate that a peer proves to hold when it is asked for `name`.
async fn certificate(address: &str, name: &str) -> Option<Vec<u8>> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .ok()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyIssuerVerifier(provider)))
        .with_no_client_auth();
    let server = ServerName::try_from(name.to_owned()).ok()?;
    let handshake = async {
        let stream = TcpStream::connect(address).await.ok()?;
        TlsConnector::from(Arc::new(config)).connect(server, stream).await.ok()
    };
    let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await.ok()??;
    Some(stream.get_ref().1.peer_certificates()?.first()?.to_vec())
}

/// The serial number of a certificate, which follows its version (RFC 5280, 4.1). pebble's have at most 63 bits.
fn serial(der: &[u8]) -> Option<u64> {
    const VERSION_3_AND_INTEGER: &[u8] = &[0xa0, 3, 2, 1, 2, 2];
    let version =
        der.windows(VERSION_3_AND_INTEGER.len()).position(|part| part == VERSION_3_AND_INTEGER)?;
    let (length, rest) = der.get(version + VERSION_3_AND_INTEGER.len()..)?.split_first()?;
    Some(
        rest.get(..usize::from(*length))?
            .iter()
            .fold(0, |serial, byte| serial << 8 | u64::from(*byte)),
    )
}

/// Accepts any certificate whose key the server holds. The issuer is checked afterwards.
#[derive(Debug)]
struct AnyIssuerVerifier(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyIssuerVerifier {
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
