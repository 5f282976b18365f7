"""The Debian package grows from one machine into three under real systemd, by the manual's own lines.

After each step, the site is visited at every running peer, and must have kept its certificate.
"""

import re
import runpy
import unittest
from types import SimpleNamespace

from kit import lets_encrypt, namespaces
from kit.needs import needs
from kit.waits import eventually
from machines import PATIENCE_SECONDS, PROXY, Lab
from released import ROOT, run

manual = SimpleNamespace(**runpy.run_path(str(ROOT / "tests/manual")))


def blocks(page, first_words):
    """The blocks of a page, from the first one with these words."""
    found = [step.text for step in manual.blocks(ROOT / page)]
    return found[next(index for index, text in enumerate(found) if first_words in text) :]


@needs("sshd, systemd, unbound, busybox, pebble", stage="release", given="root")
class Package(unittest.TestCase):
    def test_the_first_site_stays_while_two_machines_join(self):
        lab = Lab(self)
        authority = lets_encrypt.LetsEncrypt(self, lab.directory)
        run(ROOT / "deploy/package", "--program", PROXY, "--harness", "/bin/true", lab.shared / "files", GZIP="-1")
        install, configure, start, visit = blocks("docs/INSTALL.md", "apt install")
        machines = {machine.name: machine for machine in lab.machines}
        for machine in lab.machines:
            machine.write(lets_encrypt.TRUSTED, authority.trusted())
            machine.run(f"echo {lets_encrypt.ADDRESS} {lets_encrypt.NAME} >>/etc/hosts")
            machine.run(f"echo {machine.address} shop.example >>/etc/hosts; cd /mnt/files; {install}")
        first = machines["edge-1"]
        first.run("mkdir /run/www; echo shop >/run/www/index.html")
        first.run("systemd-run busybox httpd -f -p 127.0.0.1:3000 -h /run/www")
        running, certificates, tokens = {first.address}, {}, []

        first.run(configure + start)
        authority.visit_all(running, {"shop.example": "shop"}, certificates)
        self.assertIn("shop", first.run(visit))
        first.run("curl -fsS http://127.0.0.1:8080/dashboard/; pontoon token create me --role write")

        for name, command, expected in manual.exchanges(blocks("docs/start/THREE-MACHINES.md", "Each peer will")[0]):
            output = machines[name].run(re.sub("TOKEN", lambda _: tokens.pop(0), command))
            self.assertIn(expected.strip("…\n"), output)
            self.assertNotIn("Repair these", output)
            tokens.extend(re.findall(r"pj1_\S+", output))
            if command.startswith("systemctl"):
                running.add(machines[name].address)
            authority.visit_all(running, {"shop.example": "shop"}, certificates)

        self.assertEqual(len(running), 3)
        for machine in lab.machines:
            healthy = "pontoon status | grep '3 of 3 peers reachable.*no problems'"
            eventually(lambda machine=machine, healthy=healthy: machine.succeeds(healthy), PATIENCE_SECONDS)
            machine.run("curl -fsS http://127.0.0.1:8080/ready http://127.0.0.1:8080/metrics")


if __name__ == "__main__":
    namespaces.isolate()
    unittest.main()
