"""Every provider against every fault of its source. One process runs all providers, so that they wait side by side."""

import unittest

from case import Case
from kit import harness
from kit.server import Fault, Source
from kit.sources import (
    Agent,
    ConsulCatalog,
    Crd,
    Docker,
    Ecs,
    Gateway,
    Http,
    Ingress,
    IngressNginx,
    Knative,
    Nomad,
    Swarm,
)
from stores import Consul, Etcd, Redis, ZooKeeper

OVER_HTTP: list[type[Source]] = [
    Http,
    Docker,
    Swarm,
    ConsulCatalog,
    Nomad,
    Ecs,
    Consul,
    Ingress,
    IngressNginx,
    Crd,
    Gateway,
    Knative,
]
ALL = [*OVER_HTTP, Etcd, Redis, ZooKeeper]
BROKEN, RETAINED = "cannot use", "without most of its routes"


class Outages(Case):
    def serve(self, kinds: list[type[Source]], **providers: object) -> None:
        self.sources = [kind() for kind in kinds]
        self.add_peer(*self.sources, clustered=False, providers=providers)
        self.start()
        self.until(lambda: self.other_than(200, "one", "two"), {})
        self.until(self.problems, {})

    def other_than(self, status: int, *sites: str) -> dict[str, set[int]]:
        return {it.name: found for it in self.sources if (found := self.statuses(it, *sites)) != {status}}

    def all_report(self, words: str) -> None:
        self.until(lambda: set(self.problems(words)), {source.name for source in self.sources})

    def survive(self, fault: Fault, kinds: list[type[Source]]) -> None:
        # Without a grace period, a fault that is taken for an empty source shows at once.
        self.serve(kinds, deletionGracePeriod=0)
        for source in self.sources:
            source.set_fault(fault)
        self.all_report(BROKEN)
        self.stays(lambda: self.other_than(200, "one", "two"), {}, 2)
        for source in self.sources:
            source.set_sites("one", "two", "new")
            source.set_fault(Fault.NONE)
        self.until(lambda: self.other_than(200, "one", "two", "new"), {})
        self.until(self.problems, {})

    def test_an_unreachable_source_keeps_its_routes(self) -> None:
        self.survive(Fault.UNREACHABLE, ALL)

    def test_an_error_page_with_200_keeps_the_routes(self) -> None:
        self.survive(Fault.ERROR_PAGE, ALL)

    def test_the_404_of_a_proxy_keeps_the_routes(self) -> None:
        self.survive(Fault.NOT_FOUND, OVER_HTTP)

    def test_denied_access_keeps_the_routes(self) -> None:
        self.survive(Fault.DENIED, ALL)

    def test_a_silent_connection_is_reported_and_replaced(self) -> None:
        self.cap_waits(3)
        self.survive(Fault.SILENT, ALL)

    def test_a_source_that_restarts_empty_keeps_its_routes_but_a_deletion_applies(self) -> None:
        self.serve(ALL)
        for source in self.sources:
            if isinstance(source, Ecs):
                # AWS shows no restart other than by an outage.
                source.set_fault(Fault.UNREACHABLE)
                self.until(lambda: "ecs" in self.problems(BROKEN))
            source.restart()
            source.set_fault(Fault.NONE)
        self.all_report(RETAINED)
        for source in self.sources:
            source.set_sites("new")
        self.until(lambda: self.other_than(200, "new"), {})
        self.assertEqual(self.other_than(200, "one", "two"), {})
        for source in self.sources:
            source.set_sites("new", "one", "two")
        self.until(self.problems, {})
        for source in self.sources:
            source.set_sites()
        self.until(lambda: self.other_than(404, "new", "one", "two"), {})

    def test_routes_that_acls_begin_to_hide_are_retained(self) -> None:
        self.serve([Consul, ConsulCatalog])
        for source in self.sources:
            assert isinstance(source, Agent)
            with source.changed:
                source.is_filtered = True
                source.set_sites("public")
        self.all_report(RETAINED)
        self.until(lambda: self.other_than(200, "one", "two", "public"), {})

    def test_a_restart_between_two_polls_is_noticed_by_its_index_or_connection(self) -> None:
        self.sources = [http := Http(), ConsulCatalog(), Nomad()]
        polled = {it.OPTION: {**it.options(), "watch": False, "refreshInterval": "1s"} for it in self.sources[1:]}
        self.add_peer(http, clustered=False, providers=polled)
        self.start()
        self.until(lambda: http.requests > 3 and not self.other_than(200, "one", "two"))
        for source in self.sources:
            source.restart("new")
        self.all_report(RETAINED)
        self.until(lambda: self.other_than(200, "one", "two", "new"), {})

    def test_http_rejects_null(self) -> None:
        class Null(Http):
            def configuration(self) -> object:
                return super().configuration() or None

        self.serve([Null], deletionGracePeriod=0)
        self.sources[0].set_sites()
        self.all_report(BROKEN)
        self.assertEqual(self.other_than(200, "one"), {})

    def test_rest_rejects_bodies_that_are_no_configuration(self) -> None:
        self.serve([], rest={"insecure": True})
        source = Http()
        rejected = [(body, 400, 200) for body in [b"", b"null", b"[]", b'{"error": "starting"}', b"<html>"]]
        for body, status, served in [(source.configuration(), 200, 200), *rejected, (b"{}", 200, 404)]:
            self.assertEqual(harness.call(self.peers[0].api, "PUT", "/api/providers/rest", body).status, status, body)
            self.assertEqual(self.statuses(source, "one"), {served}, body)


if __name__ == "__main__":
    unittest.main()
