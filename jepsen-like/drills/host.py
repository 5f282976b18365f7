"""A machine with the Debian package's layout, and the proxy as its service."""

from __future__ import annotations

import fcntl
import json
import os
import re
import select
import signal
import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kit.processes import spawn

from .common import ROOT, WORK, require, say, wait
from .machine import Machine
from .web import Request, Response

ETC, DATA = "/etc/pontoon", "/var/lib/pontoon"
STARTUP, ROUTES, SECRET = f"{ETC}/pontoon.yml", f"{ETC}/dynamic", f"{ETC}/secret"
DISK_IMAGE = "/var/disk.img"
MOUNT_DISK = f"mount -o loop {DISK_IMAGE} {DATA}"
# From linux/fs.h.
FS_IOC_SHUTDOWN, FS_SHUTDOWN_FLAGS_NOLOGFLUSH = 0x8004587D, 2
PACKAGE = ROOT / "deploy/package.d"
# The user, capability, directory and umask of deploy/systemd/pontoon.service. Nothing restarts it, so crashes show.
SERVICE = f"""
    mkdir -p -m 700 {DATA}
    [ "$(stat -c %U {DATA})" = pontoon ] || chown -R pontoon: {DATA}
    cd {DATA}; umask 077; unset PONTOON_TOKEN HOME
    exec setpriv --reuid=pontoon --regid=pontoon --init-groups --no-new-privs \
        --inh-caps=+net_bind_service$CAPABILITIES --ambient-caps=+net_bind_service$CAPABILITIES \
        env "$@" pontoon --configFile={STARTUP}"""


class Host(Machine):
    def __init__(self, number: int, binary: Path) -> None:
        super().__init__(number)
        self.process: subprocess.Popen[bytes] | None = None
        # The process that visitors are sent to: from its first readiness until the drill stops it.
        self.serving: subprocess.Popen[bytes] | None = None
        # False while the machine is in no DNS record.
        self.is_visited = True
        self.ready_path = "/ready"
        self._log, self._log_start = Path(f"{self.name}.log"), 0
        self.install(binary)
        self.reinstall()

    def install(self, binary: Path) -> None:
        self.binary = binary
        self.prepare(f"ln -sf {binary} /usr/local/bin/pontoon")

    def reinstall(self) -> None:
        """Leaves a machine with the same name and addresses, and only the package on it."""
        self.kill()
        self.prepare(f"rm -rf {ETC} {DATA}* /var/backups/* /root/*; mkdir -p {ROUTES}")
        self.write(STARTUP, (PACKAGE / "pontoon.yml").read_text())
        self.prepare(f"set -- configure\n{(PACKAGE / 'postinst').read_text()}")

    def launch(self, *variables: str) -> None:
        require(not self.is_running(), f"{self.name} is already running")
        say(f"{self.name} starts")
        self._log_start = self._log.stat().st_size if self._log.exists() else 0
        command = [*self.enter, "sh", "-ec", SERVICE, "service", *variables]
        self.process = spawn(command, self._log, environment=self.environment)

    def start(self, *variables: str) -> None:
        self.launch(*variables)
        self.wait_ready()

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        process, self.process = self.process, None
        if process:
            say(f"{self.name} gets {how.name}")
            process.send_signal(how)
            wait(f"{self.name} exits", lambda: process.poll() is not None)

    def kill(self) -> None:
        self.stop(signal.SIGKILL)

    def restart(self) -> None:
        self.stop()
        self.start()

    def upgrade(self, status: int = 0) -> None:
        """Runs `pontoon upgrade`. The service is then no child of the drill, so a shell stands in for it."""
        assert self.process
        # Visitors must count failures although the old process exits.
        watch = 'read pid; trap "kill $pid" TERM; while [ -e /proc/$pid/exe ]; do sleep 0.5; done'
        self.process = self.serving = stand_in = subprocess.Popen(["sh", "-c", watch], 0, stdin=subprocess.PIPE)
        output = self.run(f"status=0; {self.binary} upgrade || status=$?; [ $status = {status} ]")
        assert stand_in.stdin
        stand_in.stdin.write(re.findall(rb"as process (\d+)", output.encode())[0] + b"\n")

    def systemctl(self, verb: str) -> None:
        """As with `Type=notify`, a start returns when the service says so."""
        if verb != "start":
            self.stop()
        if verb == "stop" or self.is_running():
            return
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            path = WORK / "notify"
            path.unlink(missing_ok=True)
            manager.bind(str(path))
            path.chmod(0o666)
            self.launch(f"NOTIFY_SOCKET={path}")

            def has_started() -> bool:
                require(self.is_running(), f"{self.name} has exited: {self.log()[-600:]}")
                return bool(select.select([manager], [], [], 1)[0]) and b"READY=1" in manager.recv(4096)

            wait(f"`systemctl {verb}` returns on {self.name}", has_started)

    def lose_data(self) -> None:
        self.kill()
        self.run(f"rm -rf {DATA}")

    def use_real_disk(self) -> None:
        """Moves the data of a stopped peer to ext4, which loses unsynced writes in `cut_power`."""
        self.prepare(f"mkfs.ext4 -q -d {DATA} {DISK_IMAGE} 400M")
        self.prepare(f"{MOUNT_DISK}; chmod 700 {DATA}; rmdir {DATA}/lost+found")

    def cut_power(self) -> None:
        self.kill()
        directory = os.open(self.path(DATA), os.O_RDONLY)
        fcntl.ioctl(directory, FS_IOC_SHUTDOWN, struct.pack("I", FS_SHUTDOWN_FLAGS_NOLOGFLUSH))
        os.close(directory)
        self.prepare(f"umount {DATA}; {MOUNT_DISK}")

    @contextmanager
    def exiting(self) -> Iterator[None]:
        """The block makes the service exit by itself, with a code after which systemd does not restart it."""
        process, self.process = self.process, None
        assert process
        yield
        wait(f"{self.name} exits", lambda: process.poll() is not None)
        require(process.returncode == 0, f"{self.name} exited with {process.returncode}")

    @contextmanager
    def hung_disk(self) -> Iterator[None]:
        assert self.process
        say(f"the disk of {self.name} hangs")
        calls, status = "fsync,fdatasync,sync_file_range", Path(f"/proc/{self.process.pid}/status")
        command = f"strace -f -qq -o /dev/null -e trace={calls} -e inject={calls}:delay_enter=900s -p{self.process.pid}"
        tracer = subprocess.Popen(command.split())
        wait("strace attaches", lambda: "TracerPid:\t0" not in status.read_text())
        yield
        tracer.kill()
        tracer.wait()

    @contextmanager
    def not_accepting(self) -> Iterator[None]:
        """The threads of the data plane hang in `accept`. The kernel completes handshakes, and heartbeats go on."""
        assert self.process
        say(f"{self.name} accepts no connections")
        threads = Path(f"/proc/{self.process.pid}/task").iterdir()
        cores = [thread for thread in threads if (thread / "comm").read_text().startswith("core")]
        require(cores, "the data plane has no threads")
        command = "strace -qq -o /dev/null -e trace=accept4 -e inject=accept4:delay_enter=900s"
        tracer = subprocess.Popen([*command.split(), *(f"-p{core.name}" for core in cores)])
        wait("strace attaches", lambda: all("TracerPid:\t0" not in (core / "status").read_text() for core in cores))
        yield
        tracer.kill()
        tracer.wait()

    def edit(self, pattern: str, replacement: str) -> None:
        """Changes the first match in the startup configuration."""
        text, count = re.subn(pattern, replacement, self.read(STARTUP), count=1, flags=re.MULTILINE)
        require(count, f"{self.name}: no /{pattern}/ in {STARTUP}:\n{text}")
        self.write(STARTUP, text)

    def configure(self, section: str, **options: object) -> None:
        """Sets options in a top-level section of the startup configuration; `None` removes one."""
        self.write(STARTUP, re.sub(r"(?m)^#.*\n", "", self.read(STARTUP)))
        for name, value in options.items():
            line = "" if value is None else f"  {name}: {json.dumps(value)}\n"
            self.edit(rf"^({section}:\n(?:(?!  {name}:) .*\n)*)(?:  {name}:.*\n(?:  [ -].*\n)*)?", rf"\g<1>{line}")

    def get(self, path: str, token: str = "") -> Response:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        return Request(f"http://127.0.0.1:8080{path}", headers).send("127.0.0.1", self.local_socket())

    def status(self) -> dict[str, Any]:
        response = self.get("/api/cluster")
        return dict(json.loads(response.body)) if response.status == 200 else {}

    def roles(self) -> list[tuple[str, str]]:
        return sorted((peer["name"], peer["role"]) for peer in self.status().get("peers", []))

    def log(self) -> str:
        """Since the last start."""
        return self._log.read_bytes()[self._log_start :].decode(errors="replace")

    def problems(self) -> str:
        return self.get("/api/problems").body

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def is_ready(self) -> bool:
        process = self.process
        ready = self.get(self.ready_path).status == 200
        if ready and process is self.process:
            self.serving = process
        return ready

    def wait_ready(self) -> None:
        wait(f"{self.name} is ready", lambda: self.is_ready() or not self.is_running())
        require(self.is_running(), f"{self.name} has exited: {self.log()[-600:]}")

    def wait_unready(self) -> None:
        wait(f"{self.name} reports that it is not ready", lambda: self.get("/ready").status == 503)

    def wait_problem(self, pattern: str) -> None:
        wait(f"{self.name} lists the problem /{pattern}/", lambda: re.search(pattern, self.problems()))
        for problem in json.loads(self.problems()):
            say(f"{self.name} lists: {problem.get('title')}. {problem.get('detail')} {problem.get('hint')}")

    def wait_resolved(self, pattern: str) -> None:
        wait(f"{self.name} no longer lists /{pattern}/", lambda: not re.search(pattern, self.problems()))

    def wait_message(self, pattern: str) -> None:
        """In the log, in Problems or from /ready."""

        def find() -> str | None:
            lines = [*self.log().splitlines(), self.get("/ready").body, self.problems()]
            return next((line for line in lines if re.search(pattern, line)), None)

        say(f"{self.name} says: {wait(f'{self.name} says /{pattern}/', find)[:600]}")
