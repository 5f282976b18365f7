"""The Debian machine of `tests/peers release`, in qemu. It has no network card, and its disk is discarded."""

import base64
import os
import re
import socket
import subprocess
from pathlib import Path

from released import run

SILENCE_SECONDS_MAX = 600
# Without udev, the login prompt would wait for its device.
KERNEL = "root=/dev/nvme0n1 rw rootwait quiet console=ttyS0 systemd.debug_shell=ttyS1 systemd.mask=getty.target"
# With random addresses, qemu would translate the code of each new process again.
KERNEL += " norandmaps mitigations=off"
# Runs each line of the serial port as a script.
AGENT = rb"""stty raw -echo; export HOME=/root TERM=dumb; while echo "<status $?>"; read -r line; do
    echo "$line" | base64 -d >/run/script; bash -e /run/script </dev/null >/run/output 2>&1
    (status=$?; cat /run/output; exit $status); done
"""
STATUS = rb"(?s)\A(.*)<status (\d+)>\n"


class Guest:
    def __init__(self, directory, files):
        """Scripts run as root, in a copy of the directory `files`."""
        image = Path(os.environ["DEBIAN"])
        run("mkfs.ext4", "-q", "-d", files, directory / "files.disk", "1G")
        self.console = directory / "console"
        self.port, other = socket.socketpair()
        self.port.settimeout(SILENCE_SECONDS_MAX)
        command = ["qemu-system-x86_64", "-nodefaults", "-nic", "none", "-display", "none", "-m", "2G", "-snapshot"]
        # The guest's clock counts instructions, so that a busy host trips no watchdog or timeout there.
        command += ["-icount", "shift=1"]
        command += ["-kernel", image / "vmlinuz", "-append", KERNEL, "-device", "nvme,serial=1"]
        for name, disk in [("root", image / "disk"), ("files", directory / "files.disk")]:
            command += ["-drive", f"id={name},file={disk},format=raw,if=none", "-device", f"nvme-ns,drive={name}"]
        command += ["-serial", f"file:{self.console}"]
        command += ["-chardev", f"socket,id=shell,fd={other.fileno()}", "-serial", "chardev:shell"]
        with other:
            self.process = subprocess.Popen(command, pass_fds=[other.fileno()], stdin=subprocess.DEVNULL)

    def close(self):
        self.process.kill()
        self.process.wait()
        self.port.close()

    def wait_for_boot(self):
        self._read(rb"# $")
        self.port.sendall(AGENT)
        self._read(STATUS)
        self.run("mount /dev/nvme0n2 /mnt")
        self.eventually("systemctl is-active multi-user.target")

    def reboot(self):
        self._send("systemctl reboot; sleep infinity")
        self.wait_for_boot()

    def run(self, script):
        """The output of a script that must succeed."""
        output, status = self._execute(script)
        assert status == 0, f"{script}\n{output}\n{self._execute('journalctl -n 30')[0]}"
        return output

    def eventually(self, command):
        return self.run(f"until ({command}) >/dev/null 2>&1 || [ $SECONDS -gt 240 ]; do sleep 1; done; {command}")

    def _execute(self, script):
        self._send(script)
        output, status = self._read(STATUS).groups()
        return output.decode().strip(), int(status)

    def _send(self, script):
        self.port.sendall(base64.b64encode(f"cd /mnt\n{script}\n".encode()) + b"\n")

    def _read(self, pattern):
        received = b""
        while not (found := re.search(pattern, received)):
            try:
                more = self.port.recv(65536)
            except TimeoutError:
                more = b""
            assert more, f"the guest does not respond: {received}\n{self.console.read_text()[-3000:]}"
            received += more
        return found
