//! Runs the functions of `machine.sh` on a peer's machine, through shells that the operator's template opens.
//!
//! Commands go to the standard input of a remote `sh`, so no word passes through the quoting of `ssh`, and a shell ends when
//! the harness does.

use std::fmt;
use std::net::IpAddr;
use std::process::Stdio;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

const LIBRARY: &str = include_str!("machine.sh");
/// Begins the line with the exit status of a command.
const END_MARK: &str = "\u{1}pontoon-jepsen ";
const OUTPUT_BYTES_MAX: u64 = 8 << 20;
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// What a command may take in addition to its own timeout on the machine.
const TRANSPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// A name or address that is one literal word in a shell, and no option of a program.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Word(String);

impl Word {
    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Word {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_plain = text.chars().all(|it| it.is_ascii_alphanumeric() || "._-:@".contains(it));
        if is_plain && !text.is_empty() && !text.starts_with('-') {
            return Ok(Self(text.to_owned()));
        }
        Err("a name or address may have only letters, digits and `._-:@`, and not begin with `-`")
    }
}

impl TryFrom<String> for Word {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl fmt::Display for Word {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The words of `--exec`.
pub(super) struct Template(Vec<String>);

impl Template {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let words = shlex::split(text).context("--exec has an unclosed quote")?;
        ensure!(
            text.contains("{address}") || text.contains("{name}"),
            "--exec needs {{address}} or {{name}}, as in `ssh root@{{address}}`"
        );
        Ok(Self(words))
    }

    fn fill(&self, name: &Word, address: &Word) -> Vec<String> {
        let fill = |word: &String| word.replace("{name}", &name.0).replace("{address}", &address.0);
        self.0.iter().map(fill).chain(["sh".to_owned()]).collect()
    }
}

pub(super) struct Machine {
    command: Vec<String>,
    service: Word,
    /// One for each caller at most.
    idle: Mutex<Vec<Shell>>,
    pub(super) is_docker: bool,
    pub(super) has_firewall: bool,
    /// The harness runs on this machine.
    pub(super) is_here: bool,
    pub(super) addresses: Vec<IpAddr>,
}

impl Machine {
    pub(super) async fn connect(
        template: &Template,
        name: &Word,
        address: &Word,
        service: &Word,
    ) -> anyhow::Result<Self> {
        let mut machine = Self {
            command: template.fill(name, address),
            service: service.clone(),
            idle: Mutex::default(),
            is_docker: false,
            has_firewall: false,
            is_here: false,
            addresses: Vec::new(),
        };
        let facts = machine.run("detect", LOGIN_TIMEOUT).await?;
        for fact in facts.lines().filter_map(|line| line.split_once(' ')) {
            match fact {
                ("manager", manager) => machine.is_docker = manager == "docker",
                ("firewall", _) => machine.has_firewall = true,
                ("identity", identity) => {
                    machine.is_here = own_identity().as_deref() == Some(identity);
                }
                ("address", address) => machine.addresses.extend(address.parse::<IpAddr>()),
                _ => {}
            }
        }
        Ok(machine)
    }

    /// The output of a command of `pontoon`, which reads `input`.
    pub(super) async fn proxy(
        &self,
        arguments: &[&str],
        input: &str,
        limit: Duration,
    ) -> anyhow::Result<String> {
        let words: Vec<String> = arguments.iter().copied().map(quote).collect();
        let (input, seconds, words) = (quote(input), limit.as_secs(), words.join(" "));
        self.run(&format!("printf %s {input} | proxy {seconds} {words}"), limit).await
    }

    /// The output of a script that succeeds. Its values must be quoted, or be a [`Word`].
    pub(super) async fn run(&self, script: &str, limit: Duration) -> anyhow::Result<String> {
        let idle = {
            let mut idle = self.idle.lock();
            // A connection may have timed out while the operator read the plan.
            idle.retain_mut(|shell| matches!(shell.child.try_wait(), Ok(None)));
            idle.pop()
        };
        let mut shell = match idle {
            Some(shell) => shell,
            None => self.log_in().await?,
        };
        let (status, output) = timeout(limit + TRANSPORT_TIMEOUT, shell.run(script))
            .await
            .context("the machine does not respond")??;
        self.idle.lock().push(shell);
        match status {
            0 => Ok(output),
            124 if output.trim().is_empty() => bail!("the proxy does not respond"),
            _ if output.trim().is_empty() => bail!("the command has exited with {status}"),
            _ => bail!("{}", output.trim()),
        }
    }

    async fn log_in(&self) -> anyhow::Result<Shell> {
        let manager = if self.is_docker { "docker" } else { "systemd" };
        let (service, library) = (&self.service, quote(LIBRARY));
        let prelude = format!(
            "PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin; unset PONTOON_TOKEN\n\
             service={service} manager={manager} library={library}; eval \"$library\""
        );
        let opening = async {
            let mut shell = Shell::start(&self.command)?;
            timeout(LOGIN_TIMEOUT, shell.run(&prelude)).await.context("timeout")??;
            anyhow::Ok(shell)
        };
        let command = self.command.join(" ");
        opening.await.with_context(|| {
            format!("`{command}` must open a shell without a prompt (see --exec and --address)")
        })
    }
}

struct Shell {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Shell {
    fn start(command: &[String]) -> anyhow::Result<Self> {
        let (program, arguments) = command.split_first().context("--exec is empty")?;
        let mut child = Command::new(program)
            .args(arguments)
            .env_remove("PONTOON_TOKEN")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Ctrl-C must not end the connections that undo the fault.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let input = child.stdin.take().expect("it is piped");
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        Ok(Self { child, input, output })
    }

    async fn run(&mut self, script: &str) -> anyhow::Result<(u8, String)> {
        let text = format!("{{ {script}\n}} </dev/null 2>&1; printf '\\n{END_MARK}%s\\n' $?\n");
        if self.input.write_all(text.as_bytes()).await.is_err() {
            return Err(self.last_words().await);
        }
        let mut output = String::new();
        let mut reader = (&mut self.output).take(OUTPUT_BYTES_MAX);
        loop {
            let mut line = Vec::new();
            if reader.read_until(b'\n', &mut line).await? == 0 {
                ensure!(reader.limit() > 0, "the output of a command is too long");
                return Err(self.last_words().await);
            }
            let line = String::from_utf8_lossy(&line);
            if let Some(status) = line.strip_prefix(END_MARK) {
                return Ok((status.trim().parse()?, output));
            }
            output.push_str(&line);
        }
    }

    async fn last_words(&mut self) -> anyhow::Error {
        let mut text = Vec::new();
        if let Some(errors) = &mut self.child.stderr {
            drop(timeout(Duration::from_secs(1), errors.take(4096).read_to_end(&mut text)).await);
        }
        anyhow!("the connection has ended: {}", String::from_utf8_lossy(&text).trim())
    }
}

fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// As `detect` prints it.
fn own_identity() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let network = std::fs::read_link("/proc/self/ns/net").ok()?;
    Some(format!("{} {}", boot.trim(), network.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_have_no_meaning_for_a_shell_or_a_program() {
        for good in ["edge-1", "10.0.0.1", "2001:db8::1", "pontoon@public"] {
            assert!(good.parse::<Word>().is_ok(), "{good}");
        }
        for bad in ["", "-oProxyCommand", "a b", "a;b", "$(a)", "a'", "a\n", "a/b", "{name}"] {
            assert!(bad.parse::<Word>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_template_is_split_before_it_is_filled() {
        let template = Template::parse("ssh -i 'my key' {name}@{address} sudo").unwrap();
        let words = template.fill(&"edge-1".parse().unwrap(), &"10.0.0.1".parse().unwrap());
        assert_eq!(words, ["ssh", "-i", "my key", "edge-1@10.0.0.1", "sudo", "sh"]);
        assert!(Template::parse("ssh root@edge-1").is_err());
        assert!(Template::parse("ssh '{address}").is_err());
    }

    #[tokio::test]
    async fn quoted_text_arrives_unchanged() {
        let mut shell = Shell::start(&["sh".to_owned()]).unwrap();
        let text = "it's $(echo a) `echo b` \\ \"c\"\n; exit 3";
        let script = format!("printf %s {}; false", quote(text));
        assert_eq!(shell.run(&script).await.unwrap(), (1, format!("{text}\n")));
    }
}
