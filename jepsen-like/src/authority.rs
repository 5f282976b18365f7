//! Runs Pebble, a test CA for ACME clients (RFC 8555), and the DNS server that it uses for validation.

mod serial;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256,
    SanType,
};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::serial::{Orders, SerializingProxy};
use crate::http::{self, Request};

/// How long both programs may take to listen.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Both are in Debian's package `pebble`.
const PROGRAMS: [&str; 2] = ["pebble", "pebble-challtestsrv"];

/// Whether both programs are installed.
pub(crate) fn is_installed() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let there =
        |program: &&str| std::env::split_paths(&path).any(|one| one.join(program).is_file());
    PROGRAMS.iter().all(there)
}

/// Running; both programs end when this is dropped.
pub(crate) struct Authority {
    folder: tempfile::TempDir,
    /// The URL of its directory.
    directory: String,
    /// Where the DNS server is told of names.
    names: String,
    orders: Orders,
    pebble: Child,
    _names: Child,
    _serial: JoinSet<()>,
}

/// An authority of its own for pebble's API, which is HTTPS.
fn write_certificates(folder: &Path) -> anyhow::Result<()> {
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, "CA of pebble's API");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    std::fs::write(folder.join("ca.pem"), authority.self_signed(&key)?.pem())?;
    let issuer = Issuer::new(authority, key);
    let mut params = CertificateParams::new(["localhost".to_owned()])?;
    params.subject_alt_names.push(SanType::IpAddress([127, 0, 0, 1].into()));
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    std::fs::write(folder.join("api.pem"), params.signed_by(&key, &issuer)?.pem())?;
    std::fs::write(folder.join("api.key"), key.serialize_pem())?;
    Ok(())
}

impl Authority {
    /// Starts both; names are validated by TLS-ALPN-01 at `tls_port`.
    pub(crate) async fn start(tls_port: u16) -> anyhow::Result<Arc<Self>> {
        let folder = tempfile::Builder::new().prefix("pontoon-jepsen-pebble-").tempdir()?;
        write_certificates(folder.path())?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut held = Vec::new();
        let mut free = || {
            let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
            let address = listener.local_addr()?.to_string();
            held.push(listener);
            anyhow::Ok(address)
        };
        let (api, management, dns, names) = (free()?, free()?, free()?, free()?);
        held.clear();
        let config = json!({"pebble": {
            "listenAddress": api, "managementListenAddress": management,
            "certificate": "api.pem", "privateKey": "api.key",
            "httpPort": 9, "tlsPort": tls_port, "ocspResponderURL": "",
            "externalAccountBindingRequired": false,
        }});
        std::fs::write(folder.path().join("pebble.json"), config.to_string())?;
        let start = |program: &str, arguments: &[&str]| {
            let log = std::fs::File::create(folder.path().join(format!("{program}.log")))?;
            Command::new(program)
                .args(arguments)
                .current_dir(folder.path())
                .env("PEBBLE_VA_NOSLEEP", "1")
                .env("PEBBLE_AUTHZREUSE", "0")
                // Of a hundred good nonces, so many are refused.
                .env("PEBBLE_WFE_NONCEREJECT", "5")
                // It may lock itself up while it lists orders (2.4.0), so one page has to do.
                .env("PEBBLE_WFE_ORDERS_PER_PAGE", "1000")
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .process_group(0)
                .kill_on_drop(true)
                .spawn()
                .with_context(|| format!("starting {program}"))
        };
        let off = ["-defaultIPv6", "", "-http01", "", "-https01", "", "-tlsalpn01", ""];
        let on = ["-dns01", &dns, "-management", &names];
        let dns_server = start("pebble-challtestsrv", &[&off[..], &on].concat())?;
        let pebble =
            start("pebble", &["-config", "pebble.json", "-strict", "-dnsserver", dns.as_str()])?;
        let deadline = Instant::now() + START_TIMEOUT;
        for address in [&api, &names] {
            while TcpStream::connect(address).await.is_err() {
                ensure!(
                    Instant::now() < deadline,
                    "pebble is not listening after {START_TIMEOUT:?}"
                );
                sleep(Duration::from_millis(20)).await;
            }
        }
        let directory = format!("https://{}/dir", listener.local_addr()?);
        let mut serial = JoinSet::new();
        let orders = Orders::default();
        serial.spawn(SerializingProxy::new(folder.path(), api, orders.clone())?.run(listener));
        Ok(Arc::new(Self {
            folder,
            directory,
            names,
            orders,
            pebble,
            _names: dns_server,
            _serial: serial,
        }))
    }

    /// The lines of a startup configuration that let a peer ask this authority, as resolver `pebble`.
    pub(crate) fn resolver(&self) -> String {
        format!(
            "certificatesResolvers:\n  pebble:\n    acme:\n      caServer: {}\n      caCertificates: [{}]\n      \
             keyType: EC256\n      tlsChallenge: {{}}\n",
            self.directory,
            self.folder.path().join("ca.pem").display()
        )
    }

    /// Its process, which can be stopped for a while.
    pub(crate) fn process(&self) -> Option<u32> {
        self.pebble.id()
    }

    /// Makes `name` resolve to these addresses.
    pub(crate) async fn set_addresses(
        &self,
        name: &str,
        addresses: &[String],
    ) -> anyhow::Result<()> {
        let body = json!({"host": format!("{name}."), "addresses": addresses}).to_string();
        let (host, body) = (self.names.as_str(), body.as_bytes());
        let request = Request { method: "POST", target: "/add-a", host, headers: &[], body };
        let answer = http::once(host, &request, RESPONSE_TIMEOUT).await?;
        if answer.status != 200 {
            bail!("the DNS server rejects {name}: {} {}", answer.status, answer.text());
        }
        Ok(())
    }

    /// The serial numbers that it has issued for each name, oldest first: each has a line in its log.
    pub(crate) fn issued(&self) -> anyhow::Result<BTreeMap<String, Vec<u64>>> {
        let log: PathBuf = self.folder.path().join("pebble.log");
        let text = std::fs::read_to_string(&log).context("reading pebble's log")?;
        let (orders, mut issued) = (self.orders.lock(), BTreeMap::<_, Vec<_>>::new());
        for (_, rest) in
            text.lines().filter_map(|line| line.split_once("Issued certificate serial "))
        {
            let found = rest.split_once(" for order ").and_then(|(serial, order)| {
                Some((orders.get(order)?.clone(), u64::from_str_radix(serial, 16).ok()?))
            });
            let (name, serial) =
                found.with_context(|| format!("pebble issued an unknown certificate: {rest}"))?;
            issued.entry(name).or_default().push(serial);
        }
        Ok(issued)
    }
}
