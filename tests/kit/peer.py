"""The launcher: Pontoon in a directory that has its startup file, its log and its ready file."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from . import processes
from .waits import DEADLINE_SECONDS, PAUSE_MAX, Failure, wait


class Peer:
    def __init__(self, home: Path, startup: object, prefix: str = "") -> None:
        """`startup` is the file's text or its value. Peers that share a directory need a `prefix` for their files."""
        self.home = home.absolute()
        names = [f"{prefix}.yml", f"{prefix}.log", f"{prefix}.ready"] if prefix else ["pontoon.yml", "log", "ready"]
        self.startup_file, self.log_file, self.ready_file = (self.home / name for name in names)
        self.home.mkdir(parents=True, exist_ok=True)
        self.startup_file.write_text(startup if isinstance(startup, str) else json.dumps(startup))

    def launch(self, program: Path | str, environment: Mapping[str, str]) -> None:
        """Starts it with only these variables, and does not wait. It ends with the calling thread."""
        self.ready_file.unlink(missing_ok=True)
        command = [*processes.TIED, program, f"--configFile={self.startup_file.name}"]
        variables = {**environment, "PONTOON_READY_FILE": str(self.ready_file)}
        self.process = processes.spawn(command, self.log_file, self.home, variables)

    def listens(self) -> bool:
        """Fails if it has exited."""
        if self.process.poll() is not None:
            raise Failure(f"the peer of {self.startup_file} has exited with {self.process.returncode}:\n{self.log()}")
        return self.ready_file.exists()

    def wait(self, seconds: float = DEADLINE_SECONDS, pause_max: float = PAUSE_MAX) -> None:
        wait(f"the peer has not written {self.ready_file}", self.listens, seconds, pause_max)

    def addresses(self) -> dict[str, str]:
        """By entry point."""
        return dict(line.split() for line in self.ready_file.read_text().splitlines())

    def kill(self) -> None:
        processes.kill(self.process)

    # For `contextlib.closing`.
    close = kill

    def log(self) -> str:
        return self.log_file.read_text()
