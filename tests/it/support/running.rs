//! The program with a configuration of the test's own, on ports that the system gives out.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::Instant;

use super::backend::Backend;
use super::h1::{Reader, Stream};
use super::process::{LOG, Process, pontoon, signal};
use super::waits::Wait;

/// Longest wait for anything that a test waits for.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Replaces [`TIMEOUT`] where the deadline shows that an option applies, because its default would take longer.
pub(crate) const SOONER_THAN_DEFAULTS: Duration = Duration::from_secs(15);

/// Two entry points and a watched folder.
pub(crate) const STARTUP: &str = "
entryPoints:
  web: {address: '127.0.0.1:0'}
  secure: {address: '127.0.0.1:0'}
providers:
  providersThrottleDuration: 20ms
  file: {directory: dynamic}
";

/// Everything to the server at `url`, on all entry points, in clear text and with the certificate of
/// [`write_certificate`].
pub(crate) fn everything_to(url: &str) -> String {
    format!(
        "
http:
  routers:
    plain: {{rule: 'PathPrefix(`/`)', service: app}}
    secure: {{rule: 'PathPrefix(`/`)', service: app, tls: {{}}}}
  services:
    app: {{loadBalancer: {{servers: [{{url: '{url}'}}]}}}}
"
    )
}

/// The part of the configuration that names the certificate.
pub(crate) const CERTIFICATE: &str = "
tls:
  certificates: [{certFile: tls/cert.pem, keyFile: tls/key.pem}]
";

/// Writes a new certificate for `localhost` below `folder`, and returns it.
pub(crate) fn write_certificate(folder: &Path) -> rustls::pki_types::CertificateDer<'static> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::create_dir_all(folder.join("tls")).unwrap();
    std::fs::write(folder.join("tls/key.pem"), made.signing_key.serialize_pem()).unwrap();
    std::fs::write(folder.join("tls/cert.pem"), made.cert.pem()).unwrap();
    made.cert.der().clone()
}

/// A port of five digits that nobody has. It is below those that the system gives to connections and other tests, which would
/// take it before its server does.
pub(crate) fn free_port() -> u16 {
    // Tests run in many processes. An abstract socket reserves the number among them until this process ends.
    static RESERVATIONS: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());
    // Chromium refuses to connect to port 10080.
    let first = rand::random_range(10_100..30_000);
    let reserve = |port: u16| {
        let name = UnixAddr::from_abstract_name(format!("pontoon-test-port-{port}"))?;
        RESERVATIONS.lock().push(UnixDatagram::bind_addr(&name)?);
        TcpListener::bind(("127.0.0.1", port))?;
        UdpSocket::bind(("127.0.0.1", port))
    };
    (first..30_000).chain(10_100..first).find(|port| reserve(*port).is_ok()).expect("a free port")
}

/// The path in `variable`. A test that calls this has `#[ignore = "needs VARIABLE"]`; `tests/run` runs it if the variable is set.
pub(crate) fn input(variable: &str) -> PathBuf {
    let Some(path) = std::env::var_os(variable).map(PathBuf::from) else {
        panic!("{variable} is not set: see `tests/run --help`");
    };
    assert!(path.exists(), "{variable}: {} does not exist", path.display());
    path
}

/// An address that nobody has, for programs that cannot choose one themselves.
pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// An echo server of `kind` at a free address.
pub(crate) async fn echo(name: &str, kind: &str) -> (Backend, String) {
    let address = free_address();
    (Backend::start(name, kind, &address, None, None).await, address)
}

/// Looks again and again until there is something.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(
    what: impl fmt::Display,
    look: impl FnMut() -> F,
) -> T {
    within(TIMEOUT, what, look).await
}

/// Polls `look` until it finds something, for at most `limit`.
pub(crate) async fn within<T, F: Future<Output = Option<T>>>(
    limit: Duration,
    what: impl fmt::Display,
    look: impl FnMut() -> F,
) -> T {
    poll(Wait::new(limit), what, look).await
}

/// Polls `look` until it finds something, at the pace of `wait`.
pub(crate) async fn poll<T, F: Future<Output = Option<T>>>(
    mut wait: Wait,
    what: impl fmt::Display,
    mut look: impl FnMut() -> F,
) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(wait.pause().await, "{what}: not within {:.0?}", started.elapsed());
    }
}

/// Lines of a program's log that a failed test shows.
const LOG_TAIL_LINES: usize = 30;

/// Prints the end of these logs if the test fails. It must be dropped before their directory.
pub(crate) struct LogTail(pub(crate) Vec<PathBuf>);

impl Drop for LogTail {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for log in &self.0 {
            let said = std::fs::read_to_string(log).unwrap_or_default();
            let lines = said.lines().filter(|line| !line.contains("INFO plan applied"));
            let lines: Vec<&str> = lines.collect();
            let last = lines.get(lines.len().saturating_sub(LOG_TAIL_LINES)..).unwrap_or_default();
            eprintln!("last lines of {}:\n{}", log.display(), last.join("\n"));
        }
    }
}

/// A running program; it is killed when this is dropped.
pub(crate) struct Running {
    _log_tail: LogTail,
    pub(crate) folder: tempfile::TempDir,
    process: Process,
    addresses: BTreeMap<String, SocketAddr>,
}

impl Running {
    /// A folder with the files of an installation, among them a certificate.
    pub(crate) fn prepare(startup: &str, dynamic: &[(&str, &str)]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        write_certificate(folder.path());
        std::fs::create_dir_all(folder.path().join("dynamic")).unwrap();
        std::fs::write(folder.path().join("pontoon.yml"), startup).unwrap();
        for (name, text) in dynamic {
            std::fs::write(folder.path().join("dynamic").join(name), text).unwrap();
        }
        folder
    }

    /// Starts the program in a prepared folder, and waits until it says that it is ready.
    pub(crate) async fn start_in(folder: tempfile::TempDir) -> Self {
        Self::start_with(folder, &[]).await
    }

    /// Starts the program in a prepared folder, with these variables of the environment.
    pub(crate) async fn start_with(
        folder: tempfile::TempDir,
        environment: &[(&str, &str)],
    ) -> Self {
        Self::start_by(folder, &mut Command::new(pontoon()), environment).await
    }

    /// Starts the program after a line of the shell that changes what the program finds: limits, files.
    pub(crate) async fn start_after(folder: tempfile::TempDir, line: &str) -> Self {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("{line} && exec \"$0\" \"$@\"")]);
        command.arg(pontoon());
        Self::start_by(folder, &mut command, &[]).await
    }

    async fn start_by(
        folder: tempfile::TempDir,
        command: &mut Command,
        environment: &[(&str, &str)],
    ) -> Self {
        // After a restart, a test must not find the lines of the previous process.
        let log = folder.path().join(LOG);
        std::fs::write(&log, "").unwrap();
        command.arg("--configFile=pontoon.yml");
        let mut process = Process::spawn(command, folder.path(), environment);
        let addresses = process.ready().await;
        Self { _log_tail: LogTail(vec![log]), folder, process, addresses }
    }

    /// Starts the program with these files, and waits until requests for `/` find a router.
    pub(crate) async fn start(startup: &str, dynamic: &[(&str, &str)]) -> Self {
        let running = Self::start_in(Self::prepare(startup, dynamic)).await;
        running.until("/", |answer| answer.status != 404).await;
        running
    }

    /// Starts the program with everything going to the server at `url`.
    pub(crate) async fn before(url: &str) -> Self {
        Self::start(STARTUP, &[("app.yml", &(everything_to(url) + CERTIFICATE))]).await
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn address(&self, entry_point: &str) -> SocketAddr {
        self.addresses[entry_point]
    }

    pub(crate) fn output(&self) -> String {
        self.process.output()
    }

    /// The first line of the log that has `text`, once there is one.
    pub(crate) async fn logged(&self, text: &str) -> String {
        let find = || async {
            self.output().lines().find(|line| line.contains(text)).map(ToOwned::to_owned)
        };
        eventually(&format!("`{text}` in the log"), find).await
    }

    /// The whole log, once it has `text`. Lines are queued, so one may follow the event that it reports.
    pub(crate) async fn output_with(&self, text: &str) -> String {
        self.logged(text).await;
        self.output()
    }

    /// What `pontoon check` prints about the same installation.
    pub(crate) async fn checked(&self) -> String {
        let mut command = Command::new(pontoon());
        command.args(["check", "pontoon.yml"]).current_dir(self.folder.path());
        String::from_utf8(command.output().await.unwrap().stdout).unwrap()
    }

    /// Replaces the startup file, and applies it.
    pub(crate) async fn reload(&self, startup: &str) {
        std::fs::write(self.path("pontoon.yml"), startup).unwrap();
        let mut command = Command::new(pontoon());
        let output =
            command.args(["reload", "--pid", &self.pid().to_string()]).output().await.unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// A response of the API on the entry point `traefik`.
    pub(crate) async fn api(&self, path: &str) -> serde_json::Value {
        let answer = get(self.address("traefik"), path).await.unwrap();
        serde_json::from_slice(&answer.body).unwrap()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Resident memory in bytes, without the pages of the binary: releasing those after startup would hide growth.
    pub(crate) fn memory(&self) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() * 1024
    }

    /// Asks until the answer is as it should be.
    pub(crate) async fn until(&self, path: &str, wanted: impl Fn(&Answer) -> bool) -> Answer {
        let what = format!("the wanted answer for {path}");
        let address = self.address("web");
        let wanted = &wanted;
        eventually(&what, || async move {
            get(address, path).await.ok().filter(|answer| wanted(answer))
        })
        .await
    }

    /// Sends a signal by its name.
    pub(crate) fn signal(&self, name: &str) {
        signal(name, &[self.pid()]);
    }

    /// Waits for its end.
    pub(crate) async fn ended(&mut self) -> ExitStatus {
        self.process.ended().await
    }
}

/// A response.
#[derive(Debug, Clone, Default)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
    /// When each piece of the body ended, with its length until then.
    pub(crate) arrivals: Vec<(usize, Instant)>,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<String> {
        super::h1::joined(&self.headers, name)
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// A request on a connection of its own.
pub(crate) async fn get(address: SocketAddr, path: &str) -> std::io::Result<Answer> {
    ask(&mut Reader::new(TcpStream::connect(address).await?), path).await
}

/// A request on a connection that stays open.
pub(crate) async fn ask<S: Stream>(reader: &mut Reader<S>, path: &str) -> std::io::Result<Answer> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    send(reader, request.as_bytes()).await
}

/// A request as it is written, on a connection that stays open.
pub(crate) async fn send<S: Stream>(
    reader: &mut Reader<S>,
    request: &[u8],
) -> std::io::Result<Answer> {
    reader.stream.write_all(request).await?;
    let ended = || std::io::Error::other("the connection ended");
    let head = reader.head().await?.ok_or_else(ended)?;
    let status = head.start.split(' ').nth(1).and_then(|status| status.parse().ok());
    let body = reader.body(&head, true).await?;
    Ok(Answer {
        status: status.unwrap_or(0),
        headers: head.headers,
        body: body.bytes,
        arrivals: body.arrivals,
    })
}

/// Sends bytes as they are, and returns all that comes until the other side closes.
pub(crate) async fn raw(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let (mut read, mut write) = TcpStream::connect(address).await.unwrap().into_split();
    let bytes = bytes.to_vec();
    // Beside the reading: who is refused in the middle may not be listened to any longer.
    let writing = tokio::spawn(async move {
        drop(write.write_all(&bytes).await);
        write
    });
    let mut answer = Vec::new();
    let reading = read.read_to_end(&mut answer);
    drop(tokio::time::timeout(TIMEOUT, reading).await.expect("the connection is closed"));
    drop(writing.await);
    answer
}
