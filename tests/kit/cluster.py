"""What makes peers a cluster: a secret, a `cluster` section for each, and tokens for the API."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path


def sections(root: Path, addresses: dict[str, str]) -> dict[str, dict[str, object]]:
    """The section of each peer, whose directory is below `root`. Writes their secret."""
    (root / "secret").write_text(os.urandom(32).hex())
    shared = {"dataDir": "data", "secretFile": "../secret", "initialPeers": addresses}
    return {name: {"name": name, "address": address, **shared} for name, address in addresses.items()}


def admin_token(program: Path | str, token_file: Path) -> str:
    """Writes a token file, and returns its only token."""
    command = [program, "token", "tests", "--role", "admin"]
    printed = subprocess.check_output(command, text=True, stderr=subprocess.DEVNULL)
    token, line = (line.split(": ")[1] for line in printed.splitlines())
    token_file.write_text(line)
    return token
