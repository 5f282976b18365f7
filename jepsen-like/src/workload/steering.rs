//! `steering` and `records`: where clients are sent by the DNS responders, by `/ready/fit`, and by the published address records.
//!
//! An operator keeps all peers but one drained, so that the loss of that peer leaves nobody in traffic unless another takes over.
//! Surveys ask every source whom it names, and every peer whether it is alive.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use serde::{Deserialize, Serialize};
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep, timeout};

use super::RunContext;
use crate::checker::liveness::RECOVERY_MAX;
use crate::checker::steering::{RECORDS_LAPSE_MAX, names_only_dead};
use crate::client::Call;
use crate::history::Span;
use crate::http::{self, Request};
use crate::journal::FaultPeriod;
use crate::nemesis::{Kind, names};
use crate::peers::{Address, Peers};
use crate::random::Random;
use crate::{calm, output};

const ZONE: &str = "edge.test";
/// Each peer has an IP address of its own, and this port is below the ephemeral ones.
const DNS_PORT: u16 = 15353;
const SURVEY_INTERVAL: Duration = Duration::from_millis(250);
/// A peer that takes longer counts as dead, as it would for a load balancer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time for which the same peer stays in traffic.
const SHIFT_MAX: Duration = Duration::from_secs(30);
/// A takeover is awaited for longer than any checker allows.
const TAKEOVER_TIMEOUT: Duration = RECORDS_LAPSE_MAX.saturating_add(Duration::from_secs(5));
/// The DNS provider, for `provider: exec`. It keeps a file for each A record.
const PROVIDER: &str = r#"#!/bin/sh
[ "$3" = A ] || exit 0
cd "$(dirname "$0")/records" || exit
case $1 in
    list) ls ;;
    add) : > "$4" ;;
    remove) rm -f "$4" ;;
esac
"#;

/// Something that sends clients to peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Source {
    /// The DNS responder of this peer.
    Dns(usize),
    /// A load balancer that checks `/ready/fit` of all peers.
    Fit,
    Records,
}

/// One round of questions to all peers. The guest has the index after the last peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub(crate) span: Span,
    /// The peers that gave any HTTP response, and those whose `/ready` returned 200.
    pub(crate) alive: Vec<usize>,
    pub(crate) ready: Vec<usize>,
    /// The peers that each source names. A responder may be missing unless its peer is ready, because resolvers try another.
    pub(crate) named: Vec<(Source, Vec<usize>)>,
}

/// The directory of the mock DNS provider.
pub(crate) struct Provider(tempfile::TempDir);

impl Provider {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new().prefix("pontoon-jepsen-records-").tempdir()?;
        let program = directory.path().join("provider");
        std::fs::create_dir(directory.path().join("records"))?;
        std::fs::write(&program, PROVIDER)?;
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755))?;
        let credentials = format!("EXEC_PATH={}\n", program.display());
        std::fs::write(directory.path().join("credentials"), credentials)?;
        Ok(Self(directory))
    }

    pub(crate) fn directory(&self) -> PathBuf {
        self.0.path().to_owned()
    }
}

/// The lines for the `cluster` section of a peer.
pub(crate) fn startup(address: &Address, provider: Option<&Path>) -> String {
    let host = address.host();
    let records = provider.map(|directory| {
        let file = directory.join("credentials");
        format!(
            "  addressRecords: {{provider: exec, names: [www.example.test], credentialsFile: {}}}\n",
            file.display()
        )
    });
    format!(
        "  publicAddresses: [{host}]\n  dns: {{zone: {ZONE}, ttl: 1s, address: ['{host}:{DNS_PORT}']}}\n{}",
        records.unwrap_or_default()
    )
}

/// Records surveys until the task is dropped.
pub(crate) async fn observe(peers: Vec<Address>, provider: Option<PathBuf>, setting: RunContext) {
    let index = |ip: &str| peers.iter().position(|peer| peer.host() == ip);
    loop {
        let from = setting.clock.now();
        let mut survey = Survey::default();
        let mut fit = Vec::new();
        let responses = join_all(peers.iter().map(|peer| async move {
            tokio::join!(status(peer, "/ready"), status(peer, "/ready/fit"), resolve(peer))
        }));
        for (peer, (readiness, fitness, answer)) in responses.await.into_iter().enumerate() {
            let is_ready = readiness == Some(200);
            survey.alive.extend(readiness.or(fitness).map(|_| peer));
            survey.ready.extend(is_ready.then_some(peer));
            fit.extend((fitness == Some(200)).then_some(peer));
            if is_ready || answer.is_some() {
                let named = answer.iter().flatten().filter_map(|ip| index(ip));
                survey.named.push((Source::Dns(peer), named.collect()));
            }
        }
        survey.named.push((Source::Fit, fit));
        if let Some(directory) = &provider {
            let is_listed = |peer: &Address| directory.join("records").join(peer.host()).exists();
            let listed = peers.iter().enumerate().filter(|(_, peer)| is_listed(peer));
            survey.named.push((Source::Records, listed.map(|(peer, _)| peer).collect()));
        }
        survey.span = Span { from, to: setting.clock.now() };
        setting.journal.open().surveys.push(survey);
        sleep(SURVEY_INTERVAL).await;
    }
}

async fn status(peer: &Address, target: &str) -> Option<u16> {
    let request = Request { method: "GET", target, host: &peer.api, ..Request::default() };
    Some(http::once(&peer.api, &request, RESPONSE_TIMEOUT).await.ok()?.status)
}

/// The addresses that a peer's responder gives for the zone; `None` after an error or without a response.
async fn resolve(peer: &Address) -> Option<Vec<String>> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(format!("{ZONE}.")).ok()?, RecordType::A));
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.ok()?;
    socket.connect(SocketAddr::new(peer.host().parse().ok()?, DNS_PORT)).await.ok()?;
    socket.send(&query.to_vec().ok()?).await.ok()?;
    let mut bytes = Vec::with_capacity(512);
    timeout(RESPONSE_TIMEOUT, socket.recv_buf(&mut bytes)).await.ok()?.ok()?;
    let response = Message::from_vec(&bytes).ok()?;
    let addresses = response.answers.iter().filter_map(|record| record.data.ip_addr());
    (response.metadata.response_code == ResponseCode::NoError)
        .then(|| addresses.map(|ip| ip.to_string()).collect())
}

/// Moves the traffic from peer to peer until the load ends.
pub(crate) async fn operate(setting: RunContext) {
    let mut random = Random::for_client(setting.seed, 14_000);
    while let Some(churn) = setting.churn().await {
        // A fault may prevent this, which only leaves more peers in traffic.
        let _result = keep_only(random.below(setting.peers()), &setting).await;
        drop(churn);
        let _stopped = setting.stop.run_until_cancelled(sleep(random.up_to(SHIFT_MAX))).await;
    }
}

async fn keep_only(keeper: usize, setting: &RunContext) -> anyhow::Result<()> {
    let others = (0..setting.peers()).filter(|peer| *peer != keeper).map(|peer| ("drain", peer));
    for (action, peer) in std::iter::once(("undrain", keeper)).chain(others) {
        let target = format!("/api/cluster/{action}?name={}", crate::peers::name(peer));
        let response = setting.client.call(keeper, Call::new("POST", &target, "")).await?;
        ensure!(response.status == 200, "POST {target}: {} {}", response.status, response.text());
    }
    Ok(())
}

/// Kills the only peer in traffic, first alone and then with all but one, because the faults of the steps are too short for that.
pub(crate) async fn force_takeovers(peers: &mut Peers, setting: &RunContext) -> anyhow::Result<()> {
    for count in [1, peers.count() - 1] {
        calm::require_recovery(peers, setting).await?;
        let keeper = setting.client.leader().await.context("there is no leader")?;
        let deadline = Instant::now() + RECOVERY_MAX;
        while let Err(error) = keep_only(keeper, setting).await {
            ensure!(Instant::now() < deadline, "draining without any fault: {error:#}");
            peers.pause(SURVEY_INTERVAL).await?;
        }
        let is_moved = |survey: &Survey| survey.named.iter().all(|(_, named)| *named == [keeper]);
        await_survey(peers, setting, is_moved).await?;

        let victims: Vec<usize> = (keeper..keeper + count).map(|it| it % peers.count()).collect();
        let text = format!("killed {}, which leaves only drained peers", names(peers, &victims));
        let from = setting.clock.now();
        output::progress(from, &text);
        peers.kill(&victims).await?;
        let has_taken_over = |survey: &Survey| {
            !survey.ready.is_empty()
                && survey.named.iter().all(|(_, named)| !names_only_dead(named, survey))
        };
        await_survey(peers, setting, has_taken_over).await?;
        for &peer in &victims {
            peers.spawn(peer).await?;
        }
        let (to, fault) = (setting.clock.now(), Kind::Kill.name().to_owned());
        let trouble = FaultPeriod { from, to, fault, peers: victims, leader_alone: false, text };
        setting.journal.open().troubles.push(trouble);
    }
    calm::require_recovery(peers, setting).await
}

/// Waits for a new survey with a property. If none comes, the checker finds that in the history.
async fn await_survey(
    peers: &mut Peers,
    setting: &RunContext,
    has_property: impl Fn(&Survey) -> bool,
) -> anyhow::Result<()> {
    let from = setting.clock.now();
    let is_awaited = |survey: &Survey| survey.span.from > from && has_property(survey);
    while setting.clock.now().since(from) < TAKEOVER_TIMEOUT {
        if setting.journal.open().surveys.last().is_some_and(is_awaited) {
            break;
        }
        peers.pause(SURVEY_INTERVAL / 2).await?;
    }
    Ok(())
}
