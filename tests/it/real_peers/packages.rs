//! What `deploy/package` makes, installed as users do: outside of the checkout, and then it proxies a request.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;

use super::docker::Engine;
use super::{output, output_within, program};
use crate::support::binary;
use crate::support::running::within;

/// Three archives of a program with all that is needed to debug it.
const PACKING_MAX: Duration = Duration::from_mins(5);
const START_MAX: Duration = Duration::from_mins(1);

const ROUTES: &str = "
http:
  routers: {all: {rule: 'PathPrefix(`/`)', service: site}}
  services: {site: {loadBalancer: {servers: [{url: 'http://127.0.0.1:8099'}]}}}
";

/// Packages of the program that is tested.
async fn made(folder: &Path) -> Vec<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/package");
    let mut package = Command::new(script);
    package.arg("--program").arg(binary::path()).arg(folder);
    let told = output_within(PACKING_MAX, &mut package).await;
    told.lines().map(PathBuf::from).collect()
}

fn ending<'a>(packages: &'a [PathBuf], end: &str) -> &'a str {
    let found = packages.iter().filter_map(|path| path.to_str()).find(|path| path.ends_with(end));
    found.unwrap_or_else(|| panic!("no {end} in {packages:?}"))
}

/// `$1`: the image. Prints how many authorities its first layer has.
const AUTHORITIES: &str = r#"
layer=$(tar -xOf "$1" manifest.json | sed 's/.*"Layers":\["\([^"]*\)".*/\1/')
tar -xOf "$1" "$layer" | tar -xzO --wildcards '*etc/ssl/certs/ca-certificates.crt' | grep -c 'BEGIN CERTIFICATE'
"#;

/// `$1`: the tarball. Its program runs in a network of its own, before a server whose page is `here`.
const FROM_TARBALL: &str = r#"
set -e
tar -xzf "$1"
cd pontoon-*
zcat share/man/man1/pontoon.1.gz | grep -q "^.TH PONTOON"
test -s share/zsh/site-functions/_pontoon
printf '%s' "$2" > routes.yml
mkdir www && echo here > www/index.html
ip link set lo up
busybox httpd -p 127.0.0.1:8099 -h www
./pontoon --entryPoints.web.address=:8000 --providers.file.filename=routes.yml > log 2>&1 &
curl -fs --retry 50 --retry-all-errors --retry-delay 1 -m 5 http://127.0.0.1:8000/index.html || cat log
./pontoon healthcheck
kill $!
wait $! && echo ended well
"#;

#[tokio::test]
async fn packages_are_the_same_each_time_and_the_tarball_runs_where_it_is_unpacked() {
    let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (packages, again) = tokio::join!(made(first.path()), made(second.path()));
    assert_eq!(packages.len(), 5, "{packages:?}");
    for (one, other) in packages.iter().zip(&again) {
        let same = output(program("cmp", "diffutils").args([one, other])).await;
        assert_eq!(same, "", "{}", one.display());
    }
    let materials = std::fs::read_to_string(ending(&packages, ".cdx.json")).unwrap();
    let materials: serde_json::Value = serde_json::from_str(&materials).unwrap();
    let parts = materials["components"].as_array().unwrap();
    let tokio = parts.iter().find(|part| part["name"] == "tokio").unwrap();
    assert!(parts.len() > 100 && tokio["purl"].as_str().unwrap().starts_with("pkg:cargo/tokio@1."));

    let mut count = program("sh", "dash");
    count.args(["-c", AUTHORITIES, "sh", ending(&packages, ".tar")]);
    let authorities: usize = output(&mut count).await.trim().parse().unwrap();
    assert!(authorities > 50, "DNS providers cannot be reached from the image");

    let mut helm = program("helm", "helm");
    helm.args(["template", "edge", ending(&packages, ".tgz"), "--include-crds"]);
    let made = output(&mut helm).await;
    assert!(made.contains("kind: StatefulSet") && made.contains("name: ingressroutes.traefik.io"));

    let place = tempfile::tempdir().unwrap();
    let mut run = program("unshare", "util-linux");
    run.args(["--net", "--pid", "--fork", "--mount-proc", "sh", "-c", FROM_TARBALL, "sh"]);
    run.args([ending(&packages, ".tar.gz"), ROUTES]).current_dir(place.path());
    let told = output_within(START_MAX, &mut run).await;
    assert!(told.starts_with("here\nOK"), "{told}");
    assert!(told.ends_with("ended well\n"), "{told}");
}

/// `$1`: the package, `$2`: an empty folder. The system is that of this machine; what is written to it stays in memory.
const AS_PACKAGE: &str = r#"
set -e
mount -t tmpfs none "$2"
mkdir "$2/new" "$2/work" "$2/root"
mount -t overlay -o "lowerdir=/,upperdir=$2/new,workdir=$2/work" none "$2/root"
cp "$1" "$2/root/pontoon.deb"
mount -t proc proc "$2/root/proc"
mount --bind /dev "$2/root/dev"
ip link set lo up
echo 0 > /proc/sys/net/ipv4/ip_unprivileged_port_start
exec chroot "$2/root" sh -c '
    set -e
    # A purge keeps files that the package did not install, such as those of an installation on this machine.
    dpkg --purge pontoon > /removed 2>&1 || { cat /removed; exit 1; }
    rm -rf /etc/pontoon /var/lib/pontoon /var/log/pontoon
    dpkg -i /pontoon.deb > /installed 2>&1 || { cat /installed; exit 1; }
    systemctl is-enabled --quiet pontoon
    dpkg -L pontoon | grep -q man1/pontoon.1.gz
    test -s /usr/share/bash-completion/completions/pontoon
    printf "%s" "$0" > /etc/pontoon/dynamic/routes.yml
    mkdir /www && echo here > /www/index.html
    busybox httpd -p 127.0.0.1:8099 -h /www
    systemd-analyze verify pontoon.service 2>&1 | grep pontoon || true
    cd /tmp
    setpriv --reuid=pontoon --regid=pontoon --clear-groups pontoon --configFile=/etc/pontoon/pontoon.yml > /log 2>&1 &
    curl -fs --retry 50 --retry-all-errors --retry-delay 1 -m 5 http://127.0.0.1/index.html || cat /log
    kill $!
    wait $!
    stat -c "%U:%G %a" /etc/pontoon
    rm /etc/pontoon/dynamic/routes.yml
    dpkg --purge pontoon > /removed 2>&1 || cat /removed
    find /etc/pontoon /etc/systemd/system/*/pontoon.service /usr/bin/pontoon /var/lib/pontoon /var/log/pontoon 2>/dev/null | grep . || echo nothing left
' "$3"
"#;

#[tokio::test]
async fn the_debian_package_installs_runs_as_its_user_and_goes() {
    let (folder, root) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let packages = made(folder.path()).await;
    let mut run = program("unshare", "util-linux");
    run.args(["--mount", "--net", "--pid", "--fork", "--mount-proc", "sh", "-c", AS_PACKAGE, "sh"]);
    run.arg(ending(&packages, ".deb")).arg(root.path()).arg(ROUTES);
    let told = output_within(START_MAX, &mut run).await;
    assert_eq!(told, "here\nroot:pontoon 750\nnothing left\n");
}

/// Flags are what most compose files configure by; a health check does not see them.
#[tokio::test]
async fn the_image_is_loaded_serves_and_is_healthy_whatever_its_flags() {
    let engine = Engine::start().await;
    let packages = made(&engine.folder.path().join("packages")).await;
    let loaded = engine.docker(&["load", "-i", ending(&packages, ".tar")]).await;
    let image = loaded.rsplit(' ').next().unwrap().to_owned();
    assert!(image.starts_with("pontoon:"), "{loaded}");
    engine.docker(&["run", "-d", "--name", "site", "--hostname", "here", "web"]).await;
    let address = "{{.NetworkSettings.IPAddress}}";
    let site = engine.docker(&["inspect", "-f", address, "site"]).await;
    std::fs::write(
        engine.folder.path().join("routes.yml"),
        ROUTES.replace("127.0.0.1:8099", &format!("{site}:80")),
    )
    .unwrap();
    let routes = format!("{}:/routes.yml:ro", engine.folder.path().join("routes.yml").display());
    engine
        .docker(&[
            "run",
            "-d",
            "--name=edge",
            "--read-only",
            "--cap-drop=ALL",
            "-p=8000:8000",
            "-v",
            &routes,
            &image,
            "--entryPoints.web.address=:8000",
            "--providers.file.filename=/routes.yml",
            "--certificatesResolvers.le.acme.tlsChallenge=true",
            "--certificatesResolvers.le.acme.caServer=https://127.0.0.1:1/directory",
        ])
        .await;
    let log = async || engine.docker(&["logs", "edge"]).await;
    within(START_MAX, "a healthy container", || async {
        let state = engine.docker(&["inspect", "-f", "{{.State.Health.Status}}", "edge"]).await;
        (state == "healthy").then_some(())
    })
    .await;
    let network = format!("--net=/run/netns/pontoon-{}", engine.number);
    let mut curl = program("nsenter", "util-linux");
    curl.args([&network, "curl", "-fsS", "-m", "5", "http://127.0.0.1:8000/index.html"]);
    assert_eq!(output(&mut curl).await, "here\n", "{}", log().await);
    // Where certificates are kept by default can be written to.
    let log = log().await;
    assert!(!log.contains("ermission denied"), "{log}");
    engine.docker(&["stop", "edge"]).await;
}
