"""A real Docker engine on a machine."""

from __future__ import annotations

import json
import subprocess

from .common import require, say, wait
from .machine import Machine

# In a PID namespace, so that one signal ends the engine with its containers. The loop is the service manager.
BOOT = """
    rm -rf /var/run/docker*
    exec unshare --pid --mount-proc --kill-child sh -c '
        while :; do [ -e /var/run/docker.off ] || dockerd; sleep 0.2; done'"""
# Responds with its arguments and its host name, and finishes its requests on SIGTERM.
SERVER = """#!/bin/sh
mkdir -p /www; echo "$* $(hostname)" > /www/index.html
httpd -f -p 8080 -h /www &
trap 'kill $!; sleep 0.5; exit' TERM
wait
"""


class Engine:
    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        require(machine.succeeds("which dockerd busybox"), "this drill needs docker.io and busybox-static")
        # Debian 12 has only the separate program.
        self.compose = "docker compose" if machine.succeeds("docker compose version") else "docker-compose"
        machine.write("/etc/docker/daemon.json", json.dumps({"storage-driver": "vfs", "live-restore": True}))
        machine.write("image/bin/serve", SERVER)
        machine.prepare("""
            mkdir -p /var/run; groupadd -f docker
            cd image/bin; chmod +x serve; cp "$(which busybox)" .
            for name in sh mkdir hostname httpd sleep wget; do ln -s busybox $name; done""")
        self.boot()

    def boot(self) -> None:
        with open(f"{self.machine.name}.docker.log", "ab") as log:
            command = [*self.machine.enter, "sh", "-ec", BOOT]
            self._process = subprocess.Popen(command, env=self.machine.environment, stdout=log, stderr=log)
        self.start_daemon()

    def cut_power(self) -> None:
        say(f"the engine of {self.machine.name} dies with its containers")
        self._process.kill()
        self._process.wait()

    def stop_daemon(self) -> None:
        """The containers keep running."""
        namespace = f"/proc/{self._process.pid}/ns/pid_for_children"
        self.machine.run(f"touch /var/run/docker.off; nsenter --pid={namespace} kill $(cat /var/run/docker.pid)")
        wait("the daemon exits", lambda: not self.machine.path("/var/run/docker.pid").exists())

    def start_daemon(self) -> None:
        self.machine.prepare("rm -f /var/run/docker.off")
        wait(f"the engine of {self.machine.name} responds", lambda: self.machine.succeeds("docker version"))

    def build(self, image: str, text: str) -> None:
        command = json.dumps(["/bin/serve", text])
        self.machine.prepare(f"tar -C image -c . | docker import -c 'CMD {command}' - {image}")

    def remove_containers(self) -> None:
        """Their control groups would outlive the drill."""
        self.machine.attempt("docker ps -aq | xargs -r docker rm -f")
