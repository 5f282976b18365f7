"""Common mistakes and partial failures are reported with the right object, severity and remedy."""

import json
import subprocess
import tempfile
import unittest
from pathlib import Path

from kit import harness
from kit.needs import needs
from support import APP, Case, app, eventually, free_port

CLOSED = f"127.0.0.1:{free_port()}"
PROBE = {"interval": "1h", "timeout": "30s"}


def checked(protocol, address):
    if protocol == "tcp":
        return {"loadBalancer": {"servers": [{"address": address}], "healthCheck": PROBE}}
    return {"loadBalancer": {"servers": [{"url": f"http://{address}"}], "healthCheck": {"path": "/", **PROBE}}}


def failover(main, fallback, **more):
    return {"failover": {"service": main, "fallback": fallback, **more}}


def split(child, kind="weighted", weight=1, **more):
    return {kind: {"services": [{"name": child, "weight": weight}, {"name": "up"}], **more}}


def mirroring(main, mirror):
    return {"mirroring": {"service": main, "mirrors": [{"name": mirror, "percent": 100}]}}


class Running(Case):
    def test_a_dead_child_is_an_outage_only_if_clients_depend_on_it(self):
        warning, outage = ("warn", "servers_unhealthy"), ("bad", "no_server")
        both = {
            "watched": (split("watched", healthCheck={}), warning),
            "weightless": (split("weightless", weight=0), warning),
            "unwatched": (split("unwatched"), outage),
        }
        http = {
            "main": (failover("main", "up"), warning),
            "spare": (failover("up", "spare"), warning),
            "first": (failover("first", "last"), outage),
            "last": (failover("up", "last"), outage),
            "routed": (failover("routed", "up"), outage),
            "caught": (failover("caught", "up", errors={"status": ["500-599"]}), warning),
            "uncaught": (failover("uncaught", "up", errors={"status": ["500"]}), outage),
            "nested": (failover("up", "inner"), warning),
            "hashed": (split("hashed", "highestRandomWeight", healthCheck={}), warning),
            "blind": (split("blind", "highestRandomWeight"), outage),
            "mirror": (mirroring("up", "mirror"), warning),
            "mirrored": (mirroring("mirrored", "up"), outage),
        }
        sections, expected = {}, {}
        for protocol, table in {"http": both | http, "tcp": both}.items():
            routers, services = {}, {"up": checked(protocol, app.host)}
            for name, (parent, verdict) in table.items():
                rule = f"{'HostSNI' if protocol == 'tcp' else 'Host'}(`{name}.{protocol}.test`)"
                routers[name] = {"rule": rule, "service": f"above-{name}", "entryPoints": ["web"], "tls": {}}
                services |= {name: checked(protocol, CLOSED), f"above-{name}": parent}
                expected[protocol, f"{name}@file"] = verdict
            sections[protocol] = {"routers": routers, "services": services}
        for unchecked in ["caught", "uncaught"]:
            sections["http"]["services"][unchecked] = {"loadBalancer": {"servers": []}}
        sections["http"]["services"]["inner"] = split("nested")
        sections["http"]["routers"]["direct"] = {"rule": "Host(`direct.test`)", "service": "routed"}
        self.write(**sections)

        def verdicts():
            found = [it for it in self.api("GET", "problems").json if it["kind"] in (warning[1], outage[1])]
            return {(it["object"]["protocol"], it["object"]["name"]): (it["severity"], it["kind"]) for it in found}

        try:
            eventually(lambda: verdicts() == expected)
        except AssertionError:
            self.assertEqual(verdicts(), expected)

    def test_an_empty_server_list_is_no_problem_only_if_it_is_explicit_and_names_no_site(self):
        balancers = {"catch-all": {"servers": []}, "emptied": {"servers": []}, "forgotten": {"passHostHeader": True}}
        routers = {name: {"rule": f"PathPrefix(`/{name}`)", "service": name} for name in balancers}
        routers["emptied"]["rule"] = "Host(`emptied.test`)"
        services = {name: {"loadBalancer": balancer} for name, balancer in balancers.items()}
        self.write(http={"routers": routers, "services": services})

        def reported():
            names = (it["object"]["name"].removesuffix("@file") for it in self.api("GET", "problems").json)
            return set(names) & set(balancers)

        self.assertEqual(eventually(reported), {"emptied", "forgotten"})

    @needs("an empty log", stage="it", alone=True)
    def test_an_error_page_does_not_hide_the_server_that_failed(self):
        page = {"errors": {"status": ["502"], "service": "pages", "query": "/status/404"}}
        dead = {"loadBalancer": {"servers": [{"url": f"http://{CLOSED}"}]}}
        self.route(page, page, service=dead, services={"pages": APP})
        self.assertEqual(self.get().status, 502)
        log = self.peers[0].log
        eventually(lambda: "request failed" in log())
        self.assertRegex(log(), r"request failed.*main@file")
        self.assertRegex(log(), r"error page not found.*pages")
        self.assertIn(f'"http://{CLOSED}"', self.api("GET", "requests?status=5xx").raw.decode())

    def test_a_reload_warns_of_a_new_internal_router_that_is_disabled(self):
        (peer,) = self.peers
        startup = json.loads(peer.startup_file.read_text())
        missing = {"entryPoint": "none"}
        peer.startup_file.write_text(json.dumps(startup | {"ping": missing, "metrics": {"prometheus": missing}}))
        response = self.api("POST", "reload")
        self.assertEqual(response.status, 200, response.raw)
        for name in ("ping", "prometheus"):
            self.assertIn(f'{name}@internal: entryPoint "none"', " ".join(response.json[0]["warnings"]))


class Check(unittest.TestCase):
    STARTUP = {"entryPoints": {"web": {"address": ":8000"}}, "providers": {"file": {"filename": "pontoon.yml"}}}

    def check(self, status, document, name="pontoon.yml"):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (directory / name).write_text(json.dumps(document))
        command = [harness.PROGRAM, "check", "--strict", name]
        result = subprocess.run(command, env={}, cwd=directory, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout

    def test_an_insecure_api_beside_a_guarded_one_is_a_note(self):
        http = {
            "routers": {"a": {"rule": "Host(`a.test`)", "service": "api@internal", "middlewares": ["lan"]}},
            "middlewares": {"lan": {"ipAllowList": {"sourceRange": ["10.0.0.0/8"]}}},
        }
        for insecure in (True, False):
            output = self.check(0, self.STARTUP | {"api": {"insecure": insecure}, "http": http})
            self.assertEqual("a@file: `api.insecure`" in output, insecure, output)

    def test_a_label_of_traefik_v1_is_a_note(self):
        labels = {"frontend.rule": True, "a.frontend.rule": True, "http.routers.frontend.rule": False}
        for label, is_noted in labels.items():
            service = {"image": "app", "labels": {"traefik.enable": "true", f"traefik.{label}": "Host(`a.test`)"}}
            output = self.check(0, {"services": {"app": service}}, "compose.yml")
            self.assertEqual("Traefik v1" in output, is_noted, output)

    def test_errors_in_traefiks_words_have_a_remedy(self):
        for protocol, rule, parent, remedy in [
            ("http", "Host(`a.test`)", failover("bare", "up"), "add a `healthCheck` to the service `bare`"),
            ("tcp", "HostSNI(`*`)", split("bare", healthCheck={}), "add a `healthCheck` to the service `bare`"),
            ("tcp", "Host(`a.test`)", split("bare"), "did you mean `HostSNI`?"),
        ]:
            services = {"parent": parent, "up": checked(protocol, CLOSED), "bare": checked(protocol, CLOSED)}
            del services["bare"]["loadBalancer"]["healthCheck"]
            section = {"routers": {"a": {"rule": rule, "service": "parent"}}, "services": services}
            self.assertIn(remedy, self.check(1, self.STARTUP | {protocol: section}))

    def test_routes_that_no_provider_reads_are_not_counted_as_served(self):
        document = self.STARTUP | {"http": {"routers": {"a": {"rule": "Path(`/`)", "service": "noop@internal"}}}}
        self.assertIn("would be served", self.check(0, document))
        del document["providers"]
        self.assertNotIn("would be served", self.check(1, document))


if __name__ == "__main__":
    unittest.main()
