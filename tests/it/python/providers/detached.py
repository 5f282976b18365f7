"""A peer that cannot follow the log follows its own sources, and one that has never had the log keeps visitors away."""

import contextlib
import json
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import unittest

from case import Case
from kit import harness
from kit.needs import needs
from kit.server import APP, Fault
from kit.sources import Docker, Gateway, Http
from outages import ALL

GUARDED, REFUSED = 403, "refused"
NOTE = "follows its own sources"
API = {"insecure": True, "writable": True, "tokenFile": "../tokens"}


class RecordingGateway(Gateway):
    status_writes = 0

    def handle(self, request, connection):
        self.status_writes += request.path.endswith("/status")
        super().handle(request, connection)


def routes(*sites, guarded=(), **router):
    """The configuration of the hosts `SITE.file.test`."""
    routers = {site: {"rule": f"Host(`{site}.file.test`)", "service": "app", **router} for site in sites}
    for site in guarded:
        routers[site]["middlewares"] = ["guard"]
    return {
        "http": {
            "routers": routers,
            "services": {"app": {"loadBalancer": {"servers": [{"url": APP.url}]}}},
            "middlewares": {"guard": {"ipAllowList": {"sourceRange": ["192.0.2.0/24"]}}},
        }
    }


class GuardedHttp(Http):
    guarded = ()

    def configuration(self):
        configuration = routes(*self.sites, guarded=self.guarded)
        for site, router in configuration["http"]["routers"].items():
            router["rule"] = self.rule(site)
        return configuration


class GuardedDocker(Docker):
    guarded = ()

    def labels(self, site):
        guard = {
            f"traefik.http.routers.{site}.middlewares": "guard",
            "traefik.http.middlewares.guard.ipallowlist.sourcerange": "192.0.2.0/24",
        }
        return super().labels(site) | (guard if site in self.guarded else {})


class Three(Case):
    """Each peer has its own route file, and its own mock of each source."""

    def prepare(self, *kinds, has_file=True, **more):
        self.token = harness.cluster.admin_token(harness.PROGRAM, self.root / "tokens")
        self.sources = {}
        for _ in range(3):
            own = [kind() for kind in kinds]
            providers = {"file": {"filename": "routes.yml"}} if has_file else {}
            self.add_peer(*own, providers=providers, api=API, ping={}, **more)
            self.sources[self.peers[-1]] = own
            self.deploy(self.peers[-1], routes("one", "two"))
        self.names = [source.name for source in own] + ["file"] * has_file

    def serve(self, *kinds, **more):
        """Returns a follower."""
        self.prepare(*kinds, **more)
        return self.form()

    def form(self):
        self.start()
        for peer in self.peers:
            self.until(lambda peer=peer: self.ready(peer), (200, "ready\n"))
            self.serves(peer, "one", 200)
        self.until(self.unexpected_problems, [])
        return self.peers[(self.leader() + 1) % 3]

    def deploy(self, peer, configuration):
        (peer.home / "routes.new").write_text(json.dumps(configuration))
        (peer.home / "routes.new").rename(peer.home / "routes.yml")

    def change(self, peer, *sites, guarded=()):
        self.deploy(peer, routes(*sites, guarded=guarded))
        for source in self.sources[peer]:
            source.guarded = guarded
            # A container's labels are read again only when it is replaced.
            if guarded and isinstance(source, Docker):
                source.set_sites(*set(sites) - set(guarded))
            source.set_sites(*sites)

    def others(self, peer):
        return [other for other in self.peers if other is not peer]

    def kill_others(self, peer):
        for other in self.others(peer):
            other.kill()

    def visit(self, peer, host):
        try:
            return harness.call(peer.web, "GET", "/", None, {"Host": host}).status
        except ConnectionRefusedError:
            return REFUSED

    def other_than(self, peer, site, status):
        return {name: found for name in self.names if (found := self.visit(peer, f"{site}.{name}.test")) != status}

    def serves(self, peer, site, status):
        self.until(lambda: self.other_than(peer, site, status), {})

    def ready(self, peer):
        response = harness.call(peer.api, "GET", "/ready")
        return response.status, response.raw.decode()

    def call(self, peer, method, path, body=None):
        return harness.call(peer.api, method, f"/api/{path}", body, {"Authorization": f"Bearer {self.token}"})

    def api(self, path):
        return self.call(self.running()[0], "GET", path).json

    def write(self, peer, configuration):
        self.until(lambda: self.call(peer, "PUT", "config?wait=all", configuration).status < 300)

    def unexpected_problems(self):
        """The peers' options differ, because they name their own mocks."""
        return [it for it in self.api("problems") if it["kind"] != "startup_options"]

    def own_problems(self, peer):
        problems = self.call(peer, "GET", "problems").json
        return [it["detail"] for it in problems if it["title"] == f"{peer.home.name} {NOTE}"]

    def edit_startup(self, peer, **cluster):
        startup = json.loads(peer.startup_file.read_text())
        startup["cluster"].update(cluster)
        peer.startup_file.write_text(json.dumps(startup))

    @contextlib.contextmanager
    def watching(self, look):
        """Yields the results of `look`, which is called all the time."""
        seen, done = [], threading.Event()

        def run():
            while not done.wait(0.01):
                seen.append(look())

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield seen
            self.assertTrue(thread.is_alive() and seen)
        finally:
            done.set()
            thread.join()

    def follows_its_sources(self, peer, ready_status):
        self.change(peer, "one", "two", "new")
        self.serves(peer, "new", 200)
        self.assertEqual(self.other_than(peer, "one", 200), {})
        self.until(lambda: (self.ready(peer)[0], NOTE in self.ready(peer)[1]), (ready_status, True))
        self.until(lambda: len(self.own_problems(peer)), 1)
        command = [harness.PROGRAM, "status", "--pid", str(peer.process.pid)]
        self.assertIn(f"{peer.home.name} {NOTE}", subprocess.run(command, capture_output=True, text=True).stdout)

    def returns_without_a_gap(self, peer, heal):
        for other in self.others(peer):
            self.change(other, "one", "two", "new")
        with self.watching(lambda: self.other_than(peer, "new", 200)) as seen:
            heal()
            for each in self.peers:
                self.serves(each, "new", 200)
                self.until(lambda each=each: self.ready(each), (200, "ready\n"))
            self.until(self.unexpected_problems, [])
        self.assertEqual([it for it in seen if it], [])

    def mount_disks(self, *peers):
        for peer in peers:
            data = peer.home / "data"
            data.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m,mode=700", "data", data], check=True)
            self.addCleanup(subprocess.run, ["umount", "--lazy", data], check=True)

    def fill_disk(self, peer):
        with self.assertRaisesRegex(OSError, "No space"):
            (peer.home / "data/filler").write_bytes(bytes(65 << 20))

    def free_disks(self):
        for peer in self.peers:
            (peer.home / "data/filler").unlink(missing_ok=True)


class EverySource(Three):
    def setUp(self):
        super().setUp()
        self.cap_waits(10)
        self.prepare(*[RecordingGateway if kind is Gateway else kind for kind in ALL])

    def test_without_a_quorum(self):
        peer = self.form()
        (gateway,) = (it for it in self.sources[peer] if isinstance(it, Gateway))
        self.until(lambda: any(getattr(it, "status_writes", 0) for own in self.sources.values() for it in own))
        self.kill_others(peer)
        writes = gateway.status_writes
        self.follows_its_sources(peer, 200)
        self.assertEqual(gateway.status_writes, writes)
        self.returns_without_a_gap(peer, lambda: self.start(*self.others(peer)))

    def test_cut_off_from_a_majority_that_has_a_leader(self):
        peer = self.form()
        peer.kill()
        advertised = json.loads(peer.startup_file.read_text())["cluster"]["address"]
        self.edit_startup(peer, address=advertised.replace(":7300", ":7301"), advertise=advertised)
        self.start(peer)
        self.write(self.others(peer)[0], routes("api"))
        self.follows_its_sources(peer, 503)
        self.assertEqual(self.other_than(self.others(peer)[0], "new", 404), {})

    def test_before_it_has_joined(self):
        peer = self.peers[0]
        self.start(peer)
        self.serves(peer, "one", 200)
        self.follows_its_sources(peer, 503)
        self.assertEqual(self.visit(peer, "unknown.test"), 503)
        self.returns_without_a_gap(peer, lambda: self.start(*self.others(peer)))
        self.assertEqual(self.visit(peer, "unknown.test"), 404)

    @needs(given="root", unshare="--mount")
    def test_with_a_full_disk_on_all_peers(self):
        self.mount_disks(*self.peers)
        peer = self.form()
        for each in self.peers:
            self.fill_disk(each)
        # The log's last page has room for small writes.
        self.call(peer, "PUT", "config", routes(*(f"site{number}" for number in range(500))))
        self.follows_its_sources(peer, 200)
        self.returns_without_a_gap(peer, self.free_disks)


class Guards(Three):
    def adopt_guard(self, peer):
        self.change(peer, "one", "two", guarded=["one"])
        self.serves(peer, "one", GUARDED)

    def restart_without_sources(self, peer):
        peer.kill()
        (peer.home / "routes.yml").write_text("http: [")
        for source in self.sources[peer]:
            source.set_fault(Fault.UNREACHABLE)
        self.start(peer)

    def stays_guarded(self, peer, seconds):
        self.stays(lambda: self.other_than(peer, "one", GUARDED), {}, seconds)
        # A peer sends nothing to a container that it has never seen in its engine.
        self.assertIn(self.other_than(peer, "two", 200), [{}, {"docker": 502}])

    def test_a_guard_outlasts_a_restart_and_a_leader_that_cannot_read_its_source(self):
        self.cap_waits(3)
        peer = self.serve(GuardedHttp, GuardedDocker)
        self.kill_others(peer)
        self.adopt_guard(peer)
        self.restart_without_sources(peer)
        self.stays_guarded(peer, 5)
        for other in self.others(peer):
            for source in self.sources[other]:
                source.set_fault(Fault.UNREACHABLE)
        self.start(*self.others(peer))
        self.until(lambda: self.ready(peer), (200, "ready\n"))
        self.stays_guarded(peer, 8)

    @needs(given="root", unshare="--mount")
    def test_a_guard_outlasts_a_restart_on_a_full_disk(self):
        self.prepare(GuardedHttp, GuardedDocker)
        self.mount_disks(*self.peers)
        peer = self.form()
        self.fill_disk(peer)
        self.write(self.others(peer)[0], routes(*(f"site{number}" for number in range(500))))
        self.adopt_guard(peer)
        self.restart_without_sources(peer)
        self.stays_guarded(peer, 5)

    @needs(given="root", unshare="--mount")
    def test_a_peer_on_a_read_only_disk_says_that_it_cannot_save_and_reads_its_sources_again(self):
        self.prepare(GuardedHttp, GuardedDocker)
        self.mount_disks(*self.peers)
        peer = self.form()
        peer.kill()
        subprocess.run(["mount", "-o", "remount,ro", peer.home / "data"], check=True)
        self.start(peer)
        self.adopt_guard(peer)
        self.until(lambda: any("cannot save" in detail for detail in self.own_problems(peer)))
        peer.kill()
        self.start(peer)
        self.serves(peer, "one", GUARDED)

    def test_an_outdated_file_removes_no_guard(self):
        peer = self.serve()
        self.adopt_guard(self.others(peer)[0])
        self.serves(peer, "one", GUARDED)
        self.until(lambda: len(json.loads((peer.home / "data/files.json").read_text())["seen"]), 2)
        self.kill_others(peer)
        peer.process.send_signal(signal.SIGTERM)
        peer.process.wait()
        self.start(peer)
        self.until(lambda: NOTE in self.ready(peer)[1])
        self.deploy(peer, routes("one", "two", "new"))
        self.stays_guarded(peer, 3)


class Leader(Three):
    def test_the_brake_retains_the_routes_of_a_source_that_comes_back_empty(self):
        peer = self.serve(Http, has_file=False)
        self.kill_others(peer)
        self.sources[peer][0].set_sites("new")
        self.serves(peer, "new", 200)
        self.assertEqual(self.other_than(peer, "one", 200), {})
        self.until(lambda: set(self.problems("without most of its routes")), {"http"})

    def test_a_peer_that_has_returned_stops_polling_and_yields_to_the_leader(self):
        self.cap_waits(3)
        peer = self.serve(Http, has_file=False)
        for other in self.others(peer):
            other.process.send_signal(signal.SIGSTOP)
        (source,) = self.sources[peer]
        self.follows_its_sources(peer, 200)
        # A source that fails keeps this peer from staying the leader, should it be elected.
        source.set_fault(Fault.DENIED)
        for other in self.others(peer):
            other.process.send_signal(signal.SIGCONT)
        self.serves(peer, "new", 404)
        self.until(self.unexpected_problems, [])
        self.stays(lambda: source.requests, source.requests, 3)

    def test_an_election_makes_no_follower_poll(self):
        self.serve(Http, has_file=False)
        self.peers[self.leader()].kill()
        before = {peer: self.sources[peer][0].requests for peer in self.running()}
        del before[self.peers[self.leader()]]
        self.stays(lambda: {peer: self.sources[peer][0].requests for peer in before}, before, 6)


class EmptyPeer(Three):
    def empty(self, peer):
        peer.kill()
        shutil.rmtree(peer.home / "data")

    def test_it_refuses_visitors_until_it_has_joined_and_shows_no_earlier_state(self):
        peer = self.serve(has_file=False)
        first, second = self.others(peer)
        for number in range(30):
            self.write(first, routes("one", f"step{number}"))
        self.write(first, routes("one", guarded=["one"]))
        self.empty(peer)
        second.kill()
        self.start(peer)
        self.assertEqual(self.visit(peer, "one.file.test"), REFUSED)
        self.assertEqual(self.ready(peer)[0], 503)
        self.assertEqual(harness.call(peer.api, "GET", "/ping").status, 200)
        with self.watching(lambda: self.visit(peer, "one.file.test")) as seen:
            self.start(second)
            self.until(lambda: seen[-1:], [GUARDED])
        self.assertEqual(set(seen), {REFUSED, GUARDED})

    def test_it_keeps_a_guard_that_it_has_read_before_the_leader(self):
        peer = self.serve(GuardedHttp, has_file=False)
        self.empty(peer)
        self.change(peer, "one", "two", guarded=["one"])
        for other in self.others(peer):
            other.process.send_signal(signal.SIGSTOP)
        self.start(peer)
        self.serves(peer, "one", GUARDED)
        with self.watching(lambda: self.visit(peer, "one.http.test")) as seen:
            for other in self.others(peer):
                other.process.send_signal(signal.SIGCONT)
            # Only a peer with the cluster's state knows that a site does not exist.
            self.until(lambda: self.visit(peer, "unknown.test"), 404)
            self.assertEqual(self.visit(peer, "one.http.test"), GUARDED)
            for other in self.others(peer):
                self.change(other, "one", "two", guarded=["one"])
            self.until(self.unexpected_problems, [])
        self.assertEqual(set(seen), {GUARDED})

    def test_an_ordinary_replacement_fails_no_visitor(self):
        peer = self.serve(has_file=False)
        self.write(peer, routes("one"))
        self.empty(peer)
        self.start(peer)
        with self.watching(lambda: self.visit(peer, "one.file.test")) as seen:
            self.until(lambda: seen[-1:], [200])
        self.assertLessEqual(set(seen), {REFUSED, 200})

    @needs("openssl")
    def test_https_needs_a_certificate_for_the_site(self):
        self.prepare()
        peer = self.peers[0]
        self.deploy(peer, routes("one", tls={}))
        self.start(peer)
        self.until(lambda: any("its own version of: file" in detail for detail in self.own_problems(peer)))
        self.assertEqual(self.visit(peer, "one.file.test"), REFUSED)
        command = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out site.pem -subj /CN=one.file.test"
        name = ["-addext", "subjectAltName=DNS:one.file.test"]
        subprocess.run([*command.split(), *name], cwd=peer.home, check=True, capture_output=True)
        certificates = {"certificates": [{"certFile": "site.pem", "keyFile": "key.pem"}]}
        self.deploy(peer, {**routes("one", tls={}), "tls": certificates})
        self.until(lambda: self.visit(peer, "one.file.test"), 503)
        context = ssl.create_default_context(cafile=peer.home / "site.pem")
        host, port = peer.web.split(":")
        with context.wrap_socket(socket.create_connection((host, port)), server_hostname="one.file.test") as stream:
            stream.sendall(b"GET / HTTP/1.1\r\nHost: one.file.test\r\n\r\n")
            self.assertEqual(stream.recv(12), b"HTTP/1.1 200")


if __name__ == "__main__":
    unittest.main()
