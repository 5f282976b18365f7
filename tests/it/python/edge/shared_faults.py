"""A fault that all servers share moves no session, at any level of a service; nor does another service's cookie."""

import socket
import threading
import time
import unittest
from collections import Counter

from support import JSON, Case, Server, eventually

COOKIE = {"sticky": {"cookie": {}}}
CHILDREN = {"services": [{"name": "{site}-a"}, {"name": "{site}-b"}], "healthCheck": {}}
FAILOVER = {"failover": {"service": "{site}-a", "fallback": "{site}-b"}}
# The options of a load balancer with both servers, or a parent of one load balancer for each.
BALANCERS = {"cookie": COOKIE, "learned": {"sticky": {"learn": {"header": "X-User"}}}, "hrw": {"strategy": "hrw"}}
PARENTS = {
    "weighted": {"weighted": {**CHILDREN, **COOKIE}},
    "hashing": {"highestRandomWeight": CHILDREN},
    "failover": FAILOVER,
    "nested": {"weighted": {**CHILDREN, **COOKIE, "services": [{"name": "{site}-mirrored"}, {"name": "{site}-b"}]}},
}
# The fallback has users of its own, so that its state is known without a trial.
SITES = [*BALANCERS, *PARENTS, "failover-b"]


class Database:
    def __init__(self):
        self.failing = ()


def origin(*databases):
    """Responds with its port, and with 500 for the paths that fail in one of the `databases`."""

    def respond(call):
        fails = any(call.path.startswith(database.failing) for database in databases)
        return 500 if fails else 200, call.handler.server.server_port, [*JSON, ("Connection", "close")]

    return Server(respond)


def balancer(*origins, **options):
    return {"loadBalancer": {"servers": [{"url": one.url} for one in origins], **options}}


def named(value, site):
    """`value` with the name of the site in its strings."""
    if isinstance(value, dict):
        return {key: named(one, site) for key, one in value.items()}
    return [named(one, site) for one in value] if isinstance(value, list) else value.format(site=site)


class User:
    """A browser with its own address. It remembers the servers that have served it."""

    def __init__(self, case, site, number):
        self.case, self.site, self.number = case, site, number
        self.cookies, self.servers, self.visits = {}, set(), 0

    def visit(self, path="/page"):
        self.visits += 1
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        headers = {"Host": self.site, "X-User": str(self.number), "Cookie": cookies}
        target = f"{path}?{self.number}-{self.visits}"
        response = self.case.get(target, headers=headers, source=f"127.0.1.{self.number + 1}")
        self.cookies.update(line.split(";")[0].split("=") for line in response.headers.get_all("Set-Cookie", []))
        if response.status == 200:
            self.servers.add(response.json)
        return response


class SharedFaults(Case):
    def start_sites(self, first_checks, second_checks):
        """Gives two users of each server of each site, or of the only server that a site uses."""
        self.shared, self.own = Database(), Database()
        self.first, self.second = origin(self.shared, self.own), origin(self.shared)
        services = {site: balancer(self.first, self.second, **kind, **first_checks) for site, kind in BALANCERS.items()}
        for site, parent in PARENTS.items():
            services[site] = named(parent, site)
            services[f"{site}-a"] = balancer(self.first, **COOKIE, **first_checks)
            services[f"{site}-b"] = balancer(self.second, **COOKIE, **second_checks)
        services["nested-mirrored"] = {"mirroring": {"service": "nested-a", "healthCheck": {}}}
        routers = {site: {"entryPoints": ["web"], "rule": f"Host(`{site}`)", "service": site} for site in SITES}
        self.write({"routers": routers, "services": services})
        self.wait_for_checks()
        return [user for site in SITES for user in self.users_of(site)]

    def users_of(self, site):
        users, counts = [], Counter()
        for user in (User(self, site, number) for number in range(250)):
            counts.update([server := user.visit().json])
            users += [user] if counts[server] <= 2 else []
            if len(users) == (2 if site.startswith("failover") else 4):
                return users
        raise AssertionError(f"{site}: {counts}")

    def wait_for_checks(self):
        def is_checked(name):
            return all("check" in server for server in self.api("GET", f"servers?service={name}@file").json)

        names = [*BALANCERS, *(f"{site}-{child}" for site in PARENTS for child in "ab")]
        eventually(lambda: all(map(is_checked, names)))

    def browse_until(self, users, status):
        eventually(lambda: {user.visit().status for user in users} == {status})

    def assert_nobody_has_moved(self, users):
        self.assertEqual([user.site for user in users if len(user.servers) > 1], [])

    def assert_own_fault_moves(self, users, failing):
        self.own.failing = failing
        eventually(lambda: {user.visit().json for user in users} == {self.second.server_port})

    def test_probes_that_see_a_shared_fault_at_different_times_move_nobody(self):
        # The second services of the parents would not be probed again by themselves.
        first, second = ({"healthCheck": {"path": "/health", "interval": it, "timeout": "1m"}} for it in ["1s", "1h"])
        users = self.start_sites(first, second)
        for _ in range(2):
            self.shared.failing = "/"
            self.browse_until(users, 503)
            self.shared.failing = ()
            self.browse_until(users, 200)
        self.assert_nobody_has_moved(users)
        self.assert_own_fault_moves(users, "/health")

    def test_passive_checks_move_nobody_to_a_server_that_fails_too(self):
        probed = {"healthCheck": {"path": "/health", "interval": "1h", "timeout": "1m"}}
        passive = {**probed, "passiveHealthCheck": {"maxFailedAttempts": 3, "failureWindow": "1h"}}
        users = self.start_sites(passive, probed)
        self.shared.failing, end = "/page", time.monotonic() + 3
        # Sessions leave after failures of 2 s.
        while time.monotonic() < end:
            self.browse_until(users, 500)
        self.shared.failing = ()
        self.browse_until(users, 200)
        self.assert_nobody_has_moved(users)
        self.assert_own_fault_moves(users, "/page")

    def test_servers_that_all_refuse_connections_keep_their_sessions(self):
        servers = [origin(), origin()]
        services = {site: balancer(*servers, **kind) for site, kind in BALANCERS.items()}
        routers = {site: {"entryPoints": ["web"], "rule": f"Host(`{site}`)", "service": site} for site in services}
        self.write({"routers": routers, "services": services})
        users = [user for site in services for user in self.users_of(site)]
        for server in servers:
            server.shutdown()
            server.socket.close()
            server.socket = socket.socket()
            server.server_bind()
        end = time.monotonic() + 3
        while time.monotonic() < end:
            self.browse_until(users, 502)
        for server in servers:
            server.server_activate()
            threading.Thread(target=server.serve_forever, daemon=True).start()
        for _ in range(2):
            self.browse_until(users, 200)
        self.assert_nobody_has_moved(users)

    def test_services_whose_cookies_have_one_name_each_keep_their_session(self):
        cookie = {"sticky": {"cookie": {"name": "route"}}}
        services = {name: balancer(origin(), origin(), **cookie) for name in ["pages", "api", "stable", "canary"]}
        services["shop"] = {"weighted": {"services": [{"name": "stable"}, {"name": "canary"}], **cookie}}
        paths = ["pages", "api", "shop"]
        routers = {name: {"entryPoints": ["web"], "rule": f"Path(`/{name}`)", "service": name} for name in paths}
        self.write({"routers": routers, "services": services})
        for number, order in enumerate([paths, paths[::-1]]):
            user = User(self, "app.test", number)
            self.assertEqual({user.visit(f"/{path}").status for path in order * 4}, {200})
            self.assertEqual((len(user.servers), len(user.cookies)), (3, 4), user.cookies)


if __name__ == "__main__":
    unittest.main()
