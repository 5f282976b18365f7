"""`pontoon reload` with every provider."""

import unittest

from case import Case
from kit.server import Fault
from kit.sources import Docker, Ecs, Http
from outages import ALL


class Reload(Case):
    def configure(self, sources):
        timing = {"providersThrottleDuration": "20ms", "deletionGracePeriod": 0}
        self.reload(providers={**timing, **{it.OPTION: it.options() for it in sources}})

    def move_remove_and_add(self, kinds, peers):
        old = [kind() for kind in kinds]
        for _ in range(peers):
            # Without a grace period, routes that flap show at once.
            self.add_peer(*old, clustered=peers > 1, providers={"deletionGracePeriod": 0})
        self.start()

        def other_than(status, site):
            return {it.name: found for it in old if (found := self.statuses(it, site)) != {status}}

        self.until(lambda: other_than(200, "one"), {})
        # The address of ECS is no option.
        new = [it if isinstance(it, Ecs) else type(it)() for it in old]
        for source in new:
            source.set_sites("one", "moved")
            # In a cluster, a peer dials only containers that its engine has confirmed.
            if peers == 1 or not isinstance(source, Docker):
                source.set_fault(Fault.UNREACHABLE)
        self.configure(new)
        self.stays(lambda: other_than(200, "one"), {}, 1)
        for source in new:
            source.set_fault(Fault.NONE)
        self.until(lambda: other_than(200, "moved"), {})
        self.configure([])
        self.until(lambda: other_than(404, "one"), {})
        self.until(self.problems, {})
        self.configure(old)
        self.until(lambda: other_than(200, "one"), {})

    def test_each_provider_moves_goes_and_returns(self):
        self.move_remove_and_add(ALL, 1)
        self.reload(ping={})
        self.until(lambda: self.peers[0].log().count("startup configuration reloaded"), 4)
        self.assertEqual(self.peers[0].log().count("Starting provider"), 3 * len(ALL) - 1, "unchanged ones go on")

    def test_providers_of_a_cluster_move_go_and_return(self):
        self.move_remove_and_add([Http, Docker], 3)


if __name__ == "__main__":
    unittest.main()
