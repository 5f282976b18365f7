//! A TLS client that knows which peer issued its session ticket, and whether a handshake resumed that session.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ClientSessionStore, Resumption, Tls12ClientSessionValue, Tls13ClientSessionValue,
    WebPkiServerVerifier,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, NamedGroup, RootCertStore, SignatureScheme,
};
use serde_json::{Value, json};

use super::{HOST, Handshake, OfferedTicket, Protocol};
use crate::history::{Clock, Span, Timestamp};

/// The site's self-signed certificate, which its clients trust.
pub(crate) struct Identity(rcgen::CertifiedKey<rcgen::KeyPair>);

impl Identity {
    pub(super) fn generate() -> anyhow::Result<Self> {
        Ok(Self(rcgen::generate_simple_self_signed([HOST.to_owned()])?))
    }

    /// The TLS store that serves it.
    pub(super) fn store(&self) -> Value {
        let (certificate, key) = (self.0.cert.pem(), self.0.signing_key.serialize_pem());
        json!({ "defaultCertificate": { "certFile": certificate, "keyFile": key } })
    }
}

/// The TLS state of one user, who makes one connection at a time.
pub(super) struct Client {
    config: Arc<ClientConfig>,
    observer: Arc<Observer>,
}

impl Client {
    pub(super) fn new(
        identity: &Identity,
        protocol: Protocol,
        clock: Clock,
    ) -> anyhow::Result<Self> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = RootCertStore::empty();
        roots.add(identity.0.cert.der().clone())?;
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build()?;
        let observer = Arc::new(Observer { verifier, clock, state: Mutex::default() });
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(observer.clone())
            .with_no_client_auth();
        config.resumption = Resumption::store(observer.clone());
        config.alpn_protocols = vec![Vec::from(match protocol {
            Protocol::Http2 | Protocol::Grpc => "h2",
            Protocol::Http3 => "h3",
            Protocol::WebSocket => "http/1.1",
        })];
        Ok(Self { config: config.into(), observer })
    }

    pub(super) fn config(&self) -> Arc<ClientConfig> {
        self.config.clone()
    }

    pub(super) fn begin_handshake(&self, peer: usize) {
        let mut state = self.observer.state.lock();
        let (start, ticket) = (self.observer.clock.now(), state.ticket.take());
        *state = State { peer, start, ticket, offered: None, has_certificate: false };
    }

    /// Call this after a successful handshake. `None` if there was no ticket to offer.
    pub(super) fn end_handshake(&self) -> Option<OfferedTicket> {
        let state = self.observer.state.lock();
        let offered = state.handshake(self.observer.clock.now());
        Some(OfferedTicket { issued: state.offered?, offered, is_resumed: !state.has_certificate })
    }
}

/// quinn does not tell whether a session was resumed. But only a full handshake has a certificate to verify.
#[derive(Debug)]
struct Observer {
    verifier: Arc<WebPkiServerVerifier>,
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The peer and the start of the current connection.
    peer: usize,
    start: Timestamp,
    /// The newest ticket, and where it came from.
    ticket: Option<(Tls13ClientSessionValue, Handshake)>,
    /// The origin of the ticket that the current connection has offered.
    offered: Option<Handshake>,
    has_certificate: bool,
}

impl State {
    fn handshake(&self, now: Timestamp) -> Handshake {
        Handshake { peer: self.peer, span: Span { from: self.start, to: now } }
    }
}

impl ClientSessionStore for Observer {
    fn insert_tls13_ticket(&self, _: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        let mut state = self.state.lock();
        state.ticket = Some((ticket, state.handshake(self.clock.now())));
    }

    fn take_tls13_ticket(&self, _: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        let mut state = self.state.lock();
        let (ticket, issued) = state.ticket.take()?;
        state.offered = Some(issued);
        Some(ticket)
    }

    fn set_kx_hint(&self, _: ServerName<'static>, _: NamedGroup) {}

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        None
    }

    fn set_tls12_session(&self, _: ServerName<'static>, _: Tls12ClientSessionValue) {}

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        None
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {}
}

impl ServerCertVerifier for Observer {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.state.lock().has_certificate = true;
        self.verifier.verify_server_cert(leaf, chain, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
