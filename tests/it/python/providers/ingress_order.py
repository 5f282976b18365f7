"""Sends the same requests to Pontoon and to a real nginx, for generated sets of Ingresses.

The controller does not run here: `configuration` models the `server` and `location` blocks that it writes,
and nginx chooses among them. `SEEDS=100` tries more sets.
"""

import os
import random
import shutil
import subprocess
import unittest
from dataclasses import dataclass, field, replace

from ingresses import Application, IngressCase, backend, ingress
from kit import harness
from kit.needs import needs
from kit.server import Json
from kit.sources import WEB_PORT

HOSTS = ["a.ZONE", "a.ZONE", "longer-name.ZONE", "*.ZONE", "*.a.ZONE"]
ALIASES = ["b.ZONE", "a.ZONE", "b.a.ZONE,c.ZONE", "*.ZONE", "*.b.ZONE", "~^[bc][.].*ZONE$"]
VISITED_HOSTS = ["a", "b", "c", "longer-name", "b.a", "c.b", "d.c.b"]
PATHS = ["/", "/", "/a", "/ab", "/a/b", "/a/b/c", "/admin", "/Admin", "/d/", "/a.b"]
REGEXES = ["/a(/|$)(.*)", "/[ad]+", "/a/.*", "/.*b$", "/(admin|ab)"]
VISITED_PATHS = [*PATHS[1:], "/a/", "/abc", "/a/bc", "/a/b/x", "/admin/x", "/ADMIN", "/d", "/d/b", "/x"]
BLOCKS = ["= /x", "/adm", "^~ /a/b", "~ b$", "~* ^/admin"]


@dataclass
class Spec:
    """An Ingress. Its paths lead to the service `number`, and its default backend to `number + 1`."""

    name: str
    number: int
    second: int
    # None: it has no rules.
    host: str | None
    # Each with its type.
    paths: dict[str, str]
    annotations: Json
    has_default: bool
    has_canary: bool = False

    def objects(self) -> list[Json]:
        made = ingress(self.name, self.annotations)
        made["metadata"]["creationTimestamp"] = f"2026-01-01T00:00:0{self.second}Z"
        service = backend(f"s{self.number}")
        paths = [{"path": path, "pathType": kind, "backend": service} for path, kind in self.paths.items()]
        made["spec"]["rules"] = [] if self.host is None else [{"host": self.host, "http": {"paths": paths}}]
        if self.has_default:
            made["spec"]["defaultBackend"] = backend(f"s{self.number + 1}")
        if not self.has_canary:
            return [made]
        annotations = {"canary": "true", "canary-by-header": "X-Canary"}
        return [made, *Spec(f"{self.name}-canary", 0, 0, self.host, self.paths, annotations, False).objects()]


def generate(chance: random.Random, zone: str, hosts: list[str], first: int, count: int) -> list[Spec]:
    specs, has_snippet = [], False
    for number in range(first, first + 2 * count, 2):
        paths = {path: chance.choice(["Exact", "Prefix", "ImplementationSpecific"]) for path in chance.sample(PATHS, 2)}
        annotations: Json = {}
        if chance.random() < 0.15:
            annotations |= chance.choice([{"use-regex": "true"}, {"rewrite-target": "/new"}])
            paths[chance.choice(REGEXES)] = "ImplementationSpecific"
        if chance.random() < 0.3:
            annotations["server-alias"] = chance.choice(ALIASES).replace("ZONE", zone)
        if not has_snippet and (has_snippet := chance.random() < 0.15):
            blocks = enumerate(chance.sample(BLOCKS, 3))
            annotations["server-snippet"] = " ".join(f"location {it} {{ return {410 + at}; }}" for at, it in blocks)
        host = chance.choice(hosts).replace("ZONE", zone)
        flags = chance.random() < 0.2, chance.random() < 0.2
        specs.append(Spec(f"{zone}-{number}", number, chance.randrange(3), host, paths, annotations, *flags))
    return specs


@dataclass
class Location:
    path: str
    is_exact: bool
    # None: the controller's own default backend.
    service: int | None
    is_regex: bool = False
    is_placeholder: bool = False
    has_canary: bool = False


@dataclass
class Server:
    locations: list[Location]
    annotations: Json = field(default_factory=dict)


def servers_of(specs: list[Spec]) -> dict[str, Server]:
    specs = sorted(sorted(specs, key=lambda it: it.name, reverse=True), key=lambda it: it.second)
    catch_all = next((it.number + 1 for it in specs if it.host is None), None)
    servers = {"": Server([Location("/", False, catch_all, is_placeholder=catch_all is None)])}
    canaries = {(it.host, path, kind == "Exact") for it in specs if it.has_canary for path, kind in it.paths.items()}
    for spec in specs:
        if spec.host is None:
            continue
        is_regex = bool({"use-regex", "rewrite-target"} & spec.annotations.keys())
        root = Location("/", False, spec.number + 1 if spec.has_default else None, is_regex, True)
        server = servers.setdefault(spec.host, Server([root]))
        server.annotations = spec.annotations | server.annotations
        for path, kind in spec.paths.items():
            new = Location(path, kind == "Exact", spec.number, is_regex)
            old = next((it for it in server.locations if (it.path, it.is_exact) == (path, new.is_exact)), None)
            if old is None:
                server.locations.append(new)
            elif old.is_placeholder:
                server.locations[0] = new
        for it in server.locations:
            it.has_canary = (spec.host, it.path, it.is_exact) in canaries
    return servers


def blocks_of(server: Server, ports: list[int]) -> str:
    exact, written = {it.path for it in server.locations if it.is_exact}, []
    for it in sorted(server.locations, key=lambda it: (len(it.path), it.path), reverse=True):
        if it.path == "/" or it.is_exact or it.is_regex:
            written.append(it)
        else:
            written.append(replace(it, path=it.path.rstrip("/") + "/"))
            written += [] if it.path in exact else [replace(it, is_exact=True)]
    text: str = server.annotations.get("server-snippet", "")
    for it in written:
        start = '~* "^' if any(it.is_regex for it in written) else '= "' if it.is_exact else '"'
        body = "return 404;" if it.service is None else f"return 200 '{{\"port\": {ports[it.service]}}}';"
        if it.has_canary:
            body = f"if ($http_x_canary = always) {{ return 200 '{{\"port\": {ports[0]}}}'; }} {body}"
        # `proxy_pass` is never reached, but makes nginx redirect to a final slash.
        text += f'\nlocation {start}{it.path}" {{ {body} proxy_pass http://127.0.0.1:{ports[0]}; }}'
    return text


def configuration(specs: list[Spec], address: str, ports: list[int]) -> str:
    servers = servers_of(specs)
    text = "daemon off; master_process off; pid pid; error_log errors; events {} http { access_log off;\n"
    text += "".join(f"{it}_temp_path temp;\n" for it in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    for host in sorted(servers, key=lambda host: host or "_"):
        name = r"~^[\w-]+" + host[1:].replace(".", r"\.") + "$" if host.startswith("*") else host or "_"
        aliases = [it for it in servers[host].annotations.get("server-alias", "").split(",") if it not in servers]
        text += f"server {{ listen {address} {'' if host else 'default_server'}; "
        text += f"server_name {name} {' '.join(aliases)};\n{blocks_of(servers[host], ports)} }}\n"
    return text + "}"


@needs("nginx")
class Nginx(IngressCase):
    def start_nginx(self, specs: list[Spec]) -> str:
        address, home = f"{self.network}.{len(self.peers)}:{WEB_PORT + 1}", self.peers[-1].home
        ports = [it.port for name, it in self.services.items() if name != "web"]
        (home / "nginx.conf").write_text(configuration(specs, address, ports))
        program = shutil.which("nginx") or "/usr/sbin/nginx"
        process = subprocess.Popen([program, "-p", home, "-c", "nginx.conf", "-e", "errors"])
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        # It writes this file once it listens.
        self.until(lambda: (home / "pid").exists() or process.poll() is not None)
        self.assertIsNone(process.poll(), (home / "errors").read_text())
        return address

    def compare(self, seed: int) -> None:
        chance, zones = random.Random(seed), [f"z{number}.test" for number in range(5)]
        specs = [spec for zone in zones for spec in generate(chance, zone, HOSTS, 1, 7)]
        specs += generate(chance, "any.test", [""], 15, seed % 3)
        if seed % 2:
            specs.append(Spec("catch-all", 19, 1, None, {}, {}, True))
        self.serve(*(it for spec in specs for it in spec.objects()))
        nginx, differences = self.start_nginx(specs), []
        for host in (f"{name}.{zone}" for zone in zones for name in VISITED_HOSTS):
            for path in VISITED_PATHS:
                headers = {"Host": host, "X-Canary": chance.choice(["always", "no"])}
                responses = [harness.call(it, "GET", path, None, headers) for it in [nginx, self.peers[-1].web]]
                expected, found = [(it.status, it.json.get("port")) for it in responses]
                if expected != found:
                    differences.append(f"{headers} {path}: nginx {expected}, Pontoon {found}")
        written = (self.peers[-1].home / "nginx.conf").read_text()
        self.assertFalse(differences[:10], f"seed {seed}: {len(differences)} differences\n{written}")
        self.peers[-1].kill()

    def test_hosts_and_paths_are_selected_as_by_nginx(self) -> None:
        self.services |= {f"s{number}": Application() for number in range(21)}
        for seed in range(int(os.environ.get("SEEDS", "2"))):
            self.compare(seed)


if __name__ == "__main__":
    unittest.main()
