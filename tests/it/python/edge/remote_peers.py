"""Peers at several sites, joined as the manual says: a rack with a floating address, a remote voter, and NAT.

The test's own network namespace is the router between the sites, and the visitor.
"""

import json
import re
import tempfile
import unittest
from contextlib import suppress
from pathlib import Path

from first_site import STARTUP, Machine, block, site
from kit import namespaces
from kit.needs import needs
from kit.processes import shell
from kit.waits import eventually

RACK, REMOTE, FLOATING = "10.0.0", "10.0.1", "10.0.0.10"
# The router translates the private address of the machine behind NAT to this one.
TRANSLATED = "10.0.2.3"
START = f"pontoon --configFile={STARTUP}"


class Sites(unittest.TestCase):
    def setUp(self):
        self.assertFalse(shell("ip route"), "needs a network namespace of its own")
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        namespaces.add_bridge("bridge0", f"{RACK}.100")
        namespaces.add_bridge("bridge1", f"{REMOTE}.100", mac="02:00:00:00:00:02")
        shell("echo 1 > /proc/sys/net/ipv4/ip_forward")

    def machine(self, number, network=RACK):
        machine = Machine(self.root, number)
        self.addCleanup(machine.close)
        self.addCleanup(lambda: print(f"-- edge-{number}", machine.run("tail -n 8 *.log")[1], sep="\n"))
        if network == REMOTE:
            shell(f"ip link set port{number} master bridge1")
            machine.do("ip address flush eth0", f"ip address add {REMOTE}.{number}/24 dev eth0")
        machine.do(f"ip route add default via {network}.100")
        return machine

    def init(self, machine, option=""):
        """Starts the first peer with a further option in `cluster`, and returns the join tokens."""
        succeeded, output = machine.run(f"pontoon cluster init --advertise {machine.address}")
        self.assertTrue(succeeded, output)
        machine.do(f"echo '  {option}' >> {STARTUP}")
        machine.start(START)
        machine.expect("pontoon cluster status | sed -n 2p", "edge-1 leader … yes")
        return re.findall(r"pj1_\S+", output)

    def status(self, machine):
        with suppress(json.JSONDecodeError):
            return json.loads(machine.run("curl -s http://127.0.0.1:8080/api/cluster")[1])
        return {}

    def await_voters(self, machine, count):
        def is_whole():
            peers = self.status(machine).get("peers", [])
            return [(peer["role"], peer["ready"]) for peer in peers] == [("voter", True)] * count

        eventually(is_whole, 60)


@needs("iproute2", given="root", unshare="--net")
class Rack(Sites):
    def found(self, join):
        """Returns the two machines of the rack, and the remote one, which joins with this command."""
        machines = [self.machine(1), self.machine(2), self.machine(3, REMOTE)]
        tokens = self.init(machines[0], f"floatingAddresses: [{{address: {FLOATING}/24, interface: eth0}}]")
        for machine, command, token in zip(machines[1:], ["pontoon join TOKEN", join], tokens, strict=True):
            machine.do(command.replace("TOKEN", token))
            machine.start(START)
        self.await_voters(machines[0], 3)
        self.await_visit()
        return machines

    def await_visit(self):
        curl = f"curl -s -m 1 -o /dev/null -w '%{{http_code}}' http://{FLOATING}/ || true"
        eventually(lambda: shell(curl) != "000")

    def publish_private_site(self, host, outsider):
        server = f"{RACK}.50"
        host.do(f"ip address add {server}/24 dev eth0")
        host.start_upstream()
        outsider.do(f"ip route add unreachable {server}")
        host.do(f"echo '{site('shop').replace('10.0.0.1', server)}' > shop.json", "pontoon apply shop.json --name shop")

    def cut_power(self, machine):
        machine.do("kill -9 $proxy; ! wait $proxy")

    def test_a_remote_voter_never_holds_the_address(self):
        *rack, remote = self.found("pontoon join TOKEN")
        remote.expect("pontoon problems | grep -c 'eth0 is not on the network of the address'", "1")
        for machine in rack:
            self.cut_power(machine)
        # The last survivor would have taken the address before this is logged.
        remote.expect("grep -c floating_no_holder pontoon.log", "1")
        self.assertNotIn(f" {FLOATING}/", remote.run("ip address")[1])
        for machine in rack:
            machine.start(START)
        self.await_visit()

    def test_a_witness_raises_no_warning_and_keeps_the_quorum(self):
        *rack, witness = self.found(block("docs/guides/VISITORS.md", "--standby"))
        witness.do(f"! grep floatingAddresses {STARTUP}")
        rack[0].expect("pontoon cluster status | grep standby", block("docs/guides/VISITORS.md", "fitness of"))
        self.publish_private_site(rack[0], witness)
        witness.expect("curl -s -H 'Host: shop.example' http://127.0.0.1/", "shop")
        for machine in [*rack, witness]:
            machine.expect("curl -s http://127.0.0.1:8080/api/problems", "[]")
        holder = eventually(lambda: self.status(rack[0])["floatingAddresses"][0]["holder"])
        lost, survivor = rack if holder == "edge-1" else reversed(rack)
        self.cut_power(lost)
        other = {"edge-1": "edge-2", "edge-2": "edge-1"}[holder]
        survivor.expect("pontoon cluster status | grep ^floating", f"floating address {FLOATING}: held by {other}")
        self.await_visit()

        # A replacement must get the floating address, even if the witness has issued its token.
        token = re.search(r"pj1_\S+", witness.run("pontoon cluster token")[1])[0]
        self.machine(4).do(f"pontoon join {token}", f"grep -q floatingAddresses {STARTUP}")


@needs("nftables", given="root", unshare="--net")
class Nat(Sites):
    def translate_outgoing(self):
        shell(
            "nft add table ip gateway",
            "nft 'add chain ip gateway out {type nat hook postrouting priority 100;}'",
            "nft 'add chain ip gateway in {type nat hook prerouting priority -100;}'",
            "nft 'add chain ip gateway private {type filter hook prerouting priority -200;}'",
            f"nft add rule ip gateway out ip saddr {REMOTE}.3 snat to {TRANSLATED}",
        )

    def test_join_stops_with_the_remedy_until_the_port_is_forwarded(self):
        first, second = self.machine(1), self.machine(3, REMOTE)
        self.translate_outgoing()
        shell(f"nft add rule ip gateway private iif bridge0 ip daddr {REMOTE}.0/24 drop")
        join = f"pontoon join {self.init(first)[0]}"
        succeeded, output = second.run(join)
        self.assertFalse(succeeded, output)
        self.assertRegex(output, f"behind NAT.*{TRANSLATED}:7300.*--advertise")
        second.do(f"test ! -e {STARTUP}")

        shell(f"nft add rule ip gateway in ip daddr {TRANSLATED} dnat to {REMOTE}.3")
        self.assertIn(f"It joins as edge-3, at {TRANSLATED}:7300", second.run(join)[1])
        second.start(START)
        self.await_voters(first, 2)

    def test_join_keeps_its_own_address_if_that_is_reached_despite_nat(self):
        first, second = self.machine(1), self.machine(3, REMOTE)
        self.translate_outgoing()
        self.assertIn(f"It joins as edge-3, at {REMOTE}.3:7300", second.run(f"pontoon join {self.init(first)[0]}")[1])


if __name__ == "__main__":
    unittest.main(warnings="ignore")
