"""Certificates from openssl, and Pebble as the ACME server."""

from __future__ import annotations

import json
import os
import ssl
import subprocess
from pathlib import Path

from .processes import TIED, Process, spawn
from .waits import wait

NEW_CERTIFICATE = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
# The name server of a Pebble that validates. Its API on port 8055 sets the address of all names.
NAME_SERVER = ["pebble-challtestsrv", "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]


def openssl(*arguments: str | Path) -> bytes:
    return subprocess.run(["openssl", *arguments], check=True, capture_output=True).stdout


def self_signed(certificate: Path, key: Path, names: str = "IP:127.0.0.1", days: int = 30) -> ssl.SSLContext:
    """Writes the files for the API of a CA, and returns a server's context with them."""
    options = f"-days {days} -subj /CN=ACME -addext subjectAltName={names} -addext basicConstraints=CA:FALSE"
    openssl(*NEW_CERTIFICATE.split(), *options.split(), "-out", certificate, "-keyout", key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context


def pebble_configuration(certificate: Path, address: str, management: str) -> str:
    """The key is beside `certificate`."""
    files = {"certificate": str(certificate), "privateKey": str(certificate.with_suffix(".key"))}
    addresses = {"listenAddress": address, "managementListenAddress": management, "httpPort": 80, "tlsPort": 443}
    return json.dumps({"pebble": {**files, **addresses}})


def start_pebble(certificate: Path, address: str, log: Path, management: str = "", **variables: str) -> Process:
    """Only a Pebble with a `management` address validates, through NAME_SERVER."""
    configuration = certificate.with_name(f"pebble-{address}.json")
    configuration.write_text(pebble_configuration(certificate, address, management))
    variables |= {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
    resolver = "127.0.0.1:8053"
    if not management:
        # It still tries the challenge. Without a resolver that responds, it connects to nobody.
        variables["PEBBLE_VA_ALWAYS_VALID"], resolver = "1", f"{address.split(':')[0]}:7353"
    command = [*TIED, "pebble", "-config", configuration, "-dnsserver", resolver]
    process = spawn(command, log, environment=os.environ | variables)
    wait("Pebble does not listen", lambda: f"Listening on: {address}" in log.read_text(), 90)
    return process
