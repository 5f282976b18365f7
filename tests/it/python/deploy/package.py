"""The Debian package under real systemd, by the manual's own lines."""

import os
import re
import tempfile
import unittest
from pathlib import Path

from guest import Guest
from kit import ca
from kit.needs import needs
from released import ROOT, run, unpack

STARTUP = "/etc/pontoon/pontoon.yml"
HOST = "shop.test"
PEBBLE = ca.pebble_configuration(Path("/mnt/pebble.pem"), "127.0.0.1:14000", "127.0.0.1:15000")
OUR_CA = r"s|^    acme:|&\n      caServer: https://localhost:14000/dir\n      caCertificates: [/etc/pebble.pem]|"
SERVER = "systemd-run busybox httpd -f -p 127.0.0.1:3000 -h /mnt/www"
# A response that stays open until the test ends it.
DOWNLOAD = r"""#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\nbegin\n'
until [ -e /run/finish ]; do sleep 1; done
echo end
"""
MAIN_PID = "systemctl show --property=MainPID --value pontoon"


def blocks(page, heading, language):
    """The examples of one section, with our names."""
    section = (ROOT / "docs" / page).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(rf"(?s)```{language}\n(.*?)\n```", section.replace("shop.example", HOST))


def build(source, binary, directory):
    for path in run(source / "deploy/package", "--program", binary, directory, GZIP="-1").splitlines():
        if not path.endswith(b".deb"):
            os.remove(path)


def write_files(directory):
    files = directory / "files"
    (files / "www/cgi-bin").mkdir(parents=True)
    (files / "www/index.html").write_text("the shop\n")
    (files / "www/cgi-bin/download").write_text(DOWNLOAD)
    (files / "www/cgi-bin/download").chmod(0o755)
    (files / "pebble.json").write_text(PEBBLE)
    ca.self_signed(files / "pebble.pem", files / "pebble.key", "DNS:localhost")
    build(ROOT, os.environ["PONTOON"], files)
    return files


@needs("qemu", stage="release", given="PONTOON_TEST_0_3_0")
class Systemd(unittest.TestCase):
    def setUp(self):
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        self.directory = Path(temporary.name)
        self.files = write_files(self.directory)
        self.install, self.configure, self.start, self.visit = blocks("INSTALL.md", "Debian package", "sh")

    def test_a_first_site_is_backed_up_and_survives_a_reboot(self):
        self.boot()
        self.start_pebble()
        self.first_installation()
        self.backups()
        self.reboot()
        self.assertEqual(self.purge(), "/var/backups/pontoon")

    def test_an_upgrade_keeps_the_configuration_and_the_connections(self):
        source = unpack(self.directory / "source", "PONTOON_TEST_0_3_0")
        build(source, os.environ["PONTOON_TEST_0_3_0"], self.files / "released")
        # An upgrade of a stopped service runs no binary, and unpacking the real ones takes minutes without KVM.
        build(source, "/bin/true", self.files / "small/released")
        build(ROOT, "/bin/true", self.files / "small")
        self.boot()
        self.upgrade_of_an_untouched_installation()
        self.assertEqual(self.purge(), "")
        self.upgrade_of_an_edited_running_installation()

    def boot(self):
        self.guest = Guest(self.directory, self.files)
        self.addCleanup(self.guest.close)
        self.guest.wait_for_boot()
        self.guest.run(f"""
            echo edge-1 >/etc/hostname; hostname edge-1
            echo 127.0.0.1 localhost edge-1 {HOST} >/etc/hosts
            {SERVER}""")

    def start_pebble(self):
        self.guest.run("install -m 644 pebble.pem /etc/")
        self.guest.run("systemd-run -E PEBBLE_VA_NOSLEEP=1 pebble -config /mnt/pebble.json")
        trusted = "/etc/ssl/certs/ca-certificates.crt"
        self.guest.eventually(f"curl -f --cacert pebble.pem -o {trusted} https://localhost:15000/roots/0")

    def first_installation(self):
        self.guest.run(self.install)
        self.assertEqual(self.state(), {"inactive", "enabled"})
        self.guest.run(f"{self.configure}\nsed -i '{OUR_CA}' {STARTUP}\n{self.start}")
        self.assertIn("the shop", self.guest.eventually(self.visit))
        self.assertIn("edge-1", self.guest.run("pontoon cluster status"))
        self.assertNotRegex(self.guest.run("journalctl -u pontoon"), "WARN|ERROR")

    def backups(self):
        section = ("guides/DISASTER-RECOVERY.md", "Before anything happens")
        self.guest.run(blocks(*section, "console")[0].replace("edge-1# ", ""))
        schedule = re.search(r"(?s)  backups:.*", blocks(*section, "yaml")[0])[0]
        self.guest.run(f"cat >>{STARTUP} <<'END'\n{schedule}\nEND\nsystemctl reload pontoon")
        self.guest.run("pontoon cluster inspect " + self.guest.eventually("ls /var/backups/pontoon/*.backup"))

    def reboot(self):
        certificate = f"{self.visit} -s -w '%{{certs}}' | openssl x509"
        before = self.guest.run(certificate)
        self.guest.reboot()
        self.guest.run(SERVER)
        self.assertIn("the shop", self.guest.eventually(f"{self.visit} -f"))
        self.assertEqual(self.guest.run(certificate), before)

    def purge(self):
        """What is left of the package."""
        self.guest.run("rm -f /etc/pontoon/dynamic/shop.yml; dpkg --purge pontoon")
        return self.guest.run("find /etc /var /usr/share/pontoon -name 'pontoon*' -prune 2>/dev/null || true")

    def upgrade_of_an_edited_running_installation(self):
        self.guest.run(f"""dpkg -i released/*.deb\n{self.configure}
            echo 'accessLog: {{}}' >>{STARTUP}
            chown www-data /etc/pontoon/dynamic; chmod 2770 /etc/pontoon/dynamic
            systemctl enable --now pontoon""")
        self.guest.eventually(f"{self.visit} -f")
        self.guest.run(f"systemd-run curl -N -o /run/download http://{HOST}/cgi-bin/download")
        self.guest.eventually("grep begin /run/download")
        old = self.guest.run(MAIN_PID)
        self.upgrade(self.install)
        self.guest.run(f"test /proc/$({MAIN_PID})/exe -ef /usr/bin/pontoon; kill -0 {old}; touch /run/finish")
        self.guest.eventually("grep end /run/download")
        self.assertIn("the shop", self.guest.run(self.visit))

    def upgrade_of_an_untouched_installation(self):
        self.guest.run("dpkg -i small/released/*.deb")
        self.upgrade("dpkg -i small/*.deb")

    def upgrade(self, command):
        settings = f"cat {STARTUP}; stat -c '%n %U:%G %a' /etc/pontoon /etc/pontoon/*"
        before = self.guest.run(settings), self.state()
        # A question would fail, for lack of input. needrestart restarts services without asking, as on Ubuntu Server.
        self.assertIn("over (0.3.0)", self.guest.run(f"export NEEDRESTART_MODE=a\n{command}"))
        self.assertEqual((self.guest.run(settings), self.state()), before)

    def state(self):
        return set(self.guest.run("systemctl show --property=ActiveState,UnitFileState --value pontoon").split())


if __name__ == "__main__":
    unittest.main()
