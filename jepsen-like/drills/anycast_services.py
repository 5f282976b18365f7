"""Stands in for the package and for systemd on a machine with anycast. The commands come from the shipped unit."""

from __future__ import annotations

import re
import subprocess

from kit.processes import kill, spawn

from .common import ROOT, WORK, say
from .host import Host

SHIPPED = ROOT / "deploy/anycast"
PROGRAM = "/usr/local/bin/pontoon-anycast"
UNIT = (SHIPPED / "pontoon-anycast.service").read_text()


def values(key: str) -> list[str]:
    return re.findall(rf"(?m)^{key}=(.*)", UNIT)


def service_script() -> str:
    """Runs the unit's commands with its variables, as a user who has only its capabilities."""
    capabilities = ",".join(f"+{name.removeprefix('CAP_').lower()}" for name in values("AmbientCapabilities"))
    user = f"setpriv --reuid=65534 --regid=65534 --clear-groups --inh-caps={capabilities} --ambient-caps={capabilities}"
    lines = ["set -a", *values("Environment"), *(f". {path}" for path in values("EnvironmentFile"))]
    return "\n".join([*lines, f'exec {user} sh -c "exec $1"'])


class Services:
    def __init__(self, host: Host) -> None:
        self._host = host
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        layers = WORK / f"{host.name}-share"
        host.prepare(f"""
            mkdir -p {layers}/upper {layers}/work /run/bird /etc/bird
            mount -t overlay -o lowerdir=/usr/share,upperdir={layers}/upper,workdir={layers}/work share /usr/share
            mount -t tmpfs bird /run/bird""")
        host.write("/usr/share/pontoon/bird.conf", (SHIPPED / "bird.conf").read_text())
        host.write(PROGRAM, (SHIPPED / "ready").read_text())
        host.path(PROGRAM).chmod(0o755)

    def follow(self, script: str) -> None:
        for line in script.splitlines():
            if line == "systemctl enable --now pontoon-anycast":
                self._start_anycast()
            elif line == "systemctl restart bird":
                self._start("bird", "bird", "-f")
            elif line == "systemctl restart pontoon":
                self._host.restart()
            else:
                self._host.run(line)

    def _start_anycast(self) -> None:
        self._host.write("anycast-service", service_script())
        for command in values("ExecStartPre"):
            self._host.prepare(f"sh -e /root/anycast-service '{command}'")
        self._start("anycast", "sh", "-e", "/root/anycast-service", *values("ExecStart"))

    def _start(self, name: str, *command: str) -> None:
        host = self._host
        say(f"{host.name} starts {name}")
        self._running[name] = spawn([*host.enter, *command], f"{host.name}-{name}.log", environment=host.environment)

    def power_off(self) -> None:
        """Leaves none of the state that the services have given the kernel."""
        self._host.kill()
        while self._running:
            kill(self._running.popitem()[1])
        self._host.prepare("ip link delete service; ip address flush dev lo scope global")

    def boot(self) -> None:
        self._start("bird", "bird", "-f")
        self._start_anycast()
        self._host.start()
