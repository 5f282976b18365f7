"""Three peers, each with its own mock of a source."""

import time
import unittest
from datetime import datetime

from case import Case
from kit.server import Fault, Source
from kit.sources import ConsulCatalog, Crd, Docker, Ecs, Gateway, Http, Ingress, IngressNginx, Knative, Nomad, Swarm
from stores import Consul, Etcd, Redis, ZooKeeper


class Three(Case):
    def serve(self, *kinds: type[Source], **providers: object) -> list[list[Source]]:
        """Returns the sources of each kind, by peer."""
        sources = [[kind() for _ in range(3)] for kind in kinds]
        for own in zip(*sources, strict=True):
            self.add_peer(*own, providers=providers)
        self.start()
        self.until(lambda: all(self.statuses(of_kind[0], "one") == {200} for of_kind in sources))
        return sources


class BrokenAtTheLeader(Three):
    def hand_over(self, kind: type[Source], fault: Fault = Fault.UNREACHABLE) -> None:
        (sources,) = self.serve(kind)
        sources[self.leader()].set_fault(fault)
        start = time.monotonic()
        for source in sources:
            source.set_sites("one", "two", "new")

        def new_site() -> set[int]:
            self.assertEqual(self.statuses(sources[0], "one"), {200})
            return self.statuses(sources[0], "new")

        self.until(new_site, {200})
        print(f"handover: {time.monotonic() - start:.1f} s")

    def test_http_hands_over(self) -> None:
        self.hand_over(Http)

    def test_docker_hands_over(self) -> None:
        self.hand_over(Docker)

    def test_swarm_hands_over(self) -> None:
        self.hand_over(Swarm)

    def test_consul_catalog_hands_over(self) -> None:
        self.hand_over(ConsulCatalog)

    def test_nomad_hands_over(self) -> None:
        self.hand_over(Nomad)

    def test_ecs_hands_over(self) -> None:
        self.hand_over(Ecs)

    def test_consul_hands_over(self) -> None:
        self.hand_over(Consul)

    def test_etcd_hands_over(self) -> None:
        self.hand_over(Etcd)

    def test_redis_hands_over(self) -> None:
        self.hand_over(Redis)

    def test_zookeeper_hands_over(self) -> None:
        self.hand_over(ZooKeeper)

    def test_ingress_hands_over(self) -> None:
        self.hand_over(Ingress)

    def test_ingress_nginx_hands_over(self) -> None:
        self.hand_over(IngressNginx)

    def test_crd_hands_over(self) -> None:
        self.hand_over(Crd)

    def test_gateway_hands_over(self) -> None:
        self.hand_over(Gateway)

    def test_knative_hands_over(self) -> None:
        self.hand_over(Knative)

    def test_a_silent_source_hands_over(self) -> None:
        self.cap_waits(3)
        self.hand_over(Docker, Fault.SILENT)


class Elections(Three):
    def test_a_leader_whose_source_restarts_empty_hands_over(self) -> None:
        (sources,) = self.serve(Redis)
        first = self.leader()
        sources[first].restart()
        self.until(lambda: self.leader() != first)
        self.until(self.problems, {})
        self.assertEqual(self.statuses(sources[0], "one", "two"), {200})

    def only_the_last_peer_has_routes(self, *of_others: Source) -> None:
        source = Http()
        for own in [of_others, of_others, (source,)]:
            self.add_peer(*own)
        source.set_fault(Fault.UNREACHABLE)
        self.start()
        self.leader()
        for peer in self.peers:
            peer.kill()
        # The last peer misses an election, so that it is not the leader by chance.
        self.start(*self.peers[:2])
        self.leader()
        source.set_fault(Fault.NONE)
        self.start(self.peers[2])
        self.until(lambda: self.statuses(source, "one"), {200})

    def test_a_leader_without_the_provider_hands_over(self) -> None:
        self.only_the_last_peer_has_routes()

    def test_a_leader_whose_source_was_always_empty_hands_over(self) -> None:
        empty = Http()
        empty.set_sites()
        self.only_the_last_peer_has_routes(empty)

    def test_followers_do_not_probe_while_all_works(self) -> None:
        (sources,) = self.serve(Http)
        del sources[self.leader()]
        before = [source.requests for source in sources]
        self.stays(lambda: [source.requests for source in sources], before, 8)

    def test_a_common_outage_and_its_end_cause_no_handover(self) -> None:
        (sources,) = self.serve(Http)
        for source in sources:
            source.set_fault(Fault.DENIED)
        self.until(lambda: all(source.requests > 3 for source in sources))
        sources[self.leader()].set_fault(Fault.NONE)
        for source in sources:
            source.set_fault(Fault.NONE)
        self.stays(self.handovers, 0, 6)

    def test_only_a_peer_that_is_nowhere_worse_takes_over(self) -> None:
        endpoints, stores = self.serve(Http, Consul)
        first = self.leader()
        second, third = {0, 1, 2} - {first}
        for source in [stores[second], stores[third], endpoints[first]]:
            source.set_fault(Fault.DENIED)
        self.until(lambda: min(stores[second].requests, stores[third].requests) > 3)
        self.assertEqual(self.handovers(), 0)
        stores[third].set_fault(Fault.NONE)
        self.until(self.leader, third)

    def test_a_peer_that_has_handed_over_cools_down(self) -> None:
        # Without a cooldown, leadership would return after two or three checks, which are 2 s apart.
        cooldown = 6
        self.cap_waits(cooldown)
        (sources,) = self.serve(Http)
        first = self.leader()
        sources[first].set_fault(Fault.DENIED)
        self.until(lambda: self.leader() != first)
        for peer, source in enumerate(sources):
            source.set_fault(Fault.NONE if peer == first else Fault.DENIED)
        self.until(self.leader, first)
        self.until(lambda: self.handovers() >= 2)
        lines = [line for peer in self.peers for line in peer.log().splitlines() if "handing over leadership" in line]
        times = [datetime.fromisoformat(line.split()[0]).timestamp() for line in lines]
        self.assertGreater(max(times) - min(times), cooldown, lines)

    def test_retained_routes_keep_their_guards_and_their_deadline_across_elections(self) -> None:
        (sources,) = self.serve(Http, deletionGracePeriod="1h")
        for source in sources:
            source.set_sites("one", "two", "private")
        self.until(lambda: self.statuses(sources[0], "private"), {403})
        details = []
        # With three new sites, the retained ones are no longer the majority at the second election.
        for sites in [("a", "b", "c"), ("a", "b", "c", "d")]:
            killed = self.peers[self.leader()]
            killed.kill()
            for source in sources:
                source.set_sites(*sites)
            self.leader()
            self.start(killed)
            self.until(lambda: self.statuses(sources[0], *sources[0].sites), {200})
            self.assertEqual([self.statuses(sources[0], site) for site in ("one", "private")], [{200}, {403}])
            self.until(lambda: "http" in self.problems("without most"))
            details.append(self.problems("without most"))
        self.assertEqual(details[0], details[1], "they name the deadline")
        # A shorter period brings the inherited deadline forward.
        for peer in self.peers:
            peer.kill()
            startup = peer.home / "pontoon.yml"
            startup.write_text(startup.read_text().replace('"1h"', '"3s"'))
        self.start()
        self.until(lambda: any("the grace period has ended" in peer.log() for peer in self.peers))
        self.until(lambda: self.statuses(sources[0], *sources[0].sites), {200})
        self.until(lambda: self.statuses(sources[0], "one", "private"), {404})
        self.until(self.problems, {})


if __name__ == "__main__":
    unittest.main()
