"""Pebble under Let's Encrypt's name, for machines in a network without a way out, and a visitor who trusts only it."""

from __future__ import annotations

import http.client
import socket
import ssl
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path
from unittest import TestCase

from . import ca
from .processes import kill, start_program
from .waits import Failure, Timeout, eventually
from .web import Responder

ADDRESS, NAME = "10.0.0.100", "acme-v02.api.letsencrypt.org"
TRUSTED = "/etc/ssl/certs/ca-certificates.crt"


class LetsEncrypt:
    """This process must have ADDRESS. Every name is validated at 10.0.0.1."""

    def __init__(self, test: TestCase, directory: Path) -> None:
        self.api, self.root = directory / "api.pem", directory / "root.pem"
        context = ca.self_signed(self.api, directory / "api.key", f"IP:{ADDRESS},DNS:{NAME}")
        start_program(test, *ca.NAME_SERVER, "-defaultIPv4=10.0.0.1")
        pebble = ca.start_pebble(self.api, f"{ADDRESS}:14000", directory / "pebble.log", f"{ADDRESS}:15000")
        test.addCleanup(kill, pebble)
        self.root.write_bytes(eventually(lambda: self._fetch("15000/roots/0")))
        # Pebble's directory has another path than Let's Encrypt's.
        listing = eventually(lambda: self._fetch("14000/dir"))
        Responder(lambda _: (200, listing, []), (ADDRESS, 443), context)

    def _fetch(self, place: str) -> bytes:
        command = ["curl", "-fs", "--noproxy", "*", "--cacert", str(self.api), f"https://{ADDRESS}:{place}"]
        return subprocess.run(command, capture_output=True, check=False).stdout

    def trusted(self) -> str:
        """What a machine needs in TRUSTED."""
        return self.api.read_text() + self.root.read_text()

    def visit(self, address: str, host: str, text: str) -> bytes:
        """Waits until the peer at `address` redirects to HTTPS, and serves `text` there. Returns the certificate."""
        failures: list[object] = []

        def attempt() -> bytes | None:
            try:
                plain = _get(socket.create_connection((address, 80), 5), host)
                context = ssl.create_default_context(cafile=self.root)
                stream = context.wrap_socket(socket.create_connection((address, 443), 5), server_hostname=host)
                certificate = stream.getpeercert(binary_form=True)
                result = (plain[0], _get(stream, host))
            except (OSError, http.client.HTTPException) as error:
                failures.append(error)
                return None
            failures.append(result)
            return certificate if result == (301, (200, text)) else None

        try:
            return eventually(attempt, 60)
        except Timeout:
            raise Failure(f"{host} at {address}: {failures[-1]!r}") from None

    def visit_all(self, addresses: Iterable[str], sites: Mapping[str, str], certificates: dict[str, bytes]) -> None:
        """Visits each site at each peer. A site must keep the certificate that is recorded in `certificates`."""
        for address in addresses:
            for host, text in sites.items():
                certificate = self.visit(address, host, text)
                if certificates.setdefault(host, certificate) != certificate:
                    raise Failure(f"{host} has another certificate at {address}")


def _get(stream: socket.socket, host: str) -> tuple[int, str]:
    with stream:
        connection = http.client.HTTPConnection(host)
        connection.sock = stream
        connection.request("GET", "/")
        response = connection.getresponse()
        return response.status, response.read().decode().strip()
