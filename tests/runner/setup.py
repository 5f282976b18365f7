"""Provides what the stages need besides the build. The default stages install nothing outside the cache."""

from __future__ import annotations

import itertools
import os
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from .model import CACHE, RELEASES, SetupError, Test, stdout_of

INPUTS = [
    "PONTOON_TEST_CARGO_CONFIG",
    "PONTOON_TEST_CRS",
    "PONTOON_TEST_GATEWAY_API",
    "PONTOON_TEST_MODEL",
    "PONTOON_TEST_RELEASES",
    *RELEASES,
]
# The exit status of tests/previous in a shallow clone.
NO_HISTORY = 3
# The argument of tests/peers for each stage.
DOWNLOADS = {
    "lint": "linters",
    "it": "libraries",
    "peers": "programs",
    "upgrade": "libraries",
    "previous": "programs",
    "release": "release",
}
# The earlier releases that each stage runs.
BINARIES = {"upgrade": ["PONTOON_TEST_PREVIOUS"], "release": list(RELEASES)}
# Debian packages, each with the command or file that shows that it is installed.
MODULES = "/usr/lib/python3/dist-packages"
# For the machines on which `pontoon-jepsen live` is tested.
MACHINES = {
    "busybox-static": "busybox",
    "nftables": "nft",
    "openssh-client": "ssh",
    "openssh-server": "sshd",
    "procps": "pgrep",
    "systemd": "systemd-run",
    "unbound": "unbound",
}
PACKAGES = {
    "faults": {
        **MACHINES,
        "bird2": "bird",
        "curl": "curl",
        "e2fsprogs": "mkfs.ext4",
        "iproute2": "ip",
        "knot": "knotd",
        "knot-dnsutils": "kdig",
        **{name: name for name in ["faketime", "openssl", "pebble", "redis-server", "strace", "unbound"]},
    },
    "peers": {
        "binutils": "strip",
        "bind9-dnsutils": "dig",
        "bird2": "bird",
        "busybox-static": "busybox",
        "caddy": "caddy",
        "chromium": "chromium",
        "curl": "curl",
        "default-jre-headless": "java",
        "docker-compose": "docker-compose",
        "docker.io": "dockerd",
        "dpkg": "dpkg",
        "etcd-server": "etcd",
        "faketime": "faketime",
        "fish": "fish",
        "glewlwyd": "glewlwyd",
        "groff-base": "groff",
        "haproxy": "haproxy",
        "iproute2": "ip",
        "keepalived": "keepalived",
        "knot": "knotd",
        "knot-dnsutils": "kdig",
        "libio-string-perl": "/usr/share/perl5/IO/String.pm",
        "liblemonldap-ng-portal-perl": "/usr/share/lemonldap-ng/portal/templates",
        "libnss3-tools": "certutil",
        "libstring-random-perl": "/usr/share/perl5/String/Random.pm",
        "nftables": "nft",
        "nghttp2-client": "h2load",
        "nginx": "nginx",
        "ngtcp2-client": "gtlsclient",
        "openssl": "openssl",
        "pdns-backend-sqlite3": "/usr/share/pdns-backend-sqlite3",
        "pdns-server": "pdns_server",
        "pebble": "pebble",
        "prometheus": "promtool",
        "python3-cryptography": f"{MODULES}/cryptography",
        "python3-grpcio": f"{MODULES}/grpc",
        "python3-jsonschema": f"{MODULES}/jsonschema",
        "python3-pip": f"{MODULES}/pip",
        "python3-websockets": f"{MODULES}/websockets",
        "python3-yaml": f"{MODULES}/yaml",
        "redis-server": "redis-server",
        "slapd": "slapd",
        "sqlite3": "sqlite3",
        "strace": "strace",
        "systemd": "systemd-socket-activate",
        "twiggy": "twiggy",
        "unbound": "unbound",
        "util-linux": "setpriv",
        "zookeeper": "/usr/share/zookeeper/bin/zkCli.sh",
    },
}
PACKAGES["previous"] = PACKAGES["peers"]
PACKAGES["release"] = {
    **PACKAGES["peers"],
    **MACHINES,
    "sudo": "sudo",
    "e2fsprogs": "mkfs.ext4",
    "mmdebstrap": "mmdebstrap",
    "qemu-system-x86": "qemu-system-x86_64",
}


def prepare_environment() -> None:
    """Call this before changing the directory: the inputs become absolute paths, since tests run in their packages."""
    for variable in INPUTS:
        if os.environ.get(variable):
            os.environ[variable] = os.path.abspath(os.environ[variable])
    # Libraries are installed for the interpreter that runs the tests.
    os.environ["PYTHON"] = sys.executable
    # `tests/peers` installs Node.js there if the machine has none, or an older one.
    os.environ["PATH"] = f"{CACHE / 'peers/nodejs/bin'}{os.pathsep}{os.environ.get('PATH', os.defpath)}"
    # A commit passes or fails in the same way on each run. Set the variable to try other inputs.
    os.environ.setdefault("PROPTEST_RNG_SEED", "1")
    for program, remedy in [("cargo", "Rust 1.100 or newer"), ("cc", "a C compiler"), ("make", "it")]:
        if not shutil.which(program):
            raise SetupError(f"{program} is missing: install {remedy}")


def reject_system_configuration() -> None:
    """The binary prefers these files to flags, so tests would bind real ports and order real certificates."""
    names = ["pontoon", "traefik"]
    for directory, name, extension in itertools.product(names, names, ["toml", "yaml", "yml"]):
        path = Path("/etc", directory, f"{name}.{extension}")
        if os.path.exists(path):
            hide = f"unshare --mount sh -c 'mount -t tmpfs none {path.parent} && tests/run'"
            raise SetupError(f"the tested binary would read {path}; move it away, or hide it as root: {hide}")


def install_packages(packages: dict[str, str]) -> None:
    path = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"
    missing = [
        package
        for package, proof in packages.items()
        if not (os.path.exists(proof) if "/" in proof else shutil.which(proof, path=path))
    ]
    if not missing:
        return
    install = ["install", "-y", "--no-install-recommends", *missing]
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        raise SetupError(f"Debian packages are missing; run: sudo apt-get {' '.join(install)}")
    print("installing", *missing, flush=True)
    for arguments in [["update"], install]:
        command = ["apt-get", "-q", "-o", "DPkg::Lock::Timeout=600", *arguments]
        stdout_of(*command, environment={"DEBIAN_FRONTEND": "noninteractive"})


def install(stage: str) -> None:
    install_packages(PACKAGES.get(stage, {}))
    if stage in DOWNLOADS:
        stdout_of("tests/peers", DOWNLOADS[stage])


def provide_inputs(stage: str) -> None:
    """Sets the variables of inputs that the caller has not named."""
    model = CACHE / "peers/model.gguf"
    if stage == "release" and model.is_file():
        os.environ.setdefault("PONTOON_TEST_MODEL", str(model))
    for variable in BINARIES.get(stage, []):
        if not os.environ.get(variable):
            commit = RELEASES[variable]
            result = subprocess.run(["tests/previous", commit], stdout=subprocess.PIPE, text=True, check=False)
            if result.returncode not in (0, NO_HISTORY):
                raise SetupError(f"`tests/previous {commit}` failed")
            os.environ[variable] = result.stdout.strip()


def with_its_release(test: Test) -> Test:
    """A test that is given one particular release sees it as the previous one, so only its `@needs` has to name it."""
    if test.needs not in RELEASES or not test.can_run():
        return test
    return replace(test, environment={**test.environment, "PONTOON_TEST_PREVIOUS": os.environ[test.needs]})
