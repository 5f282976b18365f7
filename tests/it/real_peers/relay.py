"""Scenarios for the relay between peers, in namespaces. Each machine has its own servers at one private address.

usage: relay.py PROGRAM SCENARIO
"""

import hmac
import http.client
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "bench"))

from kit import waits
from kit.caps import uncapped
from kit.docker import container
from kit.docker import resources as docker_resources
from kit.namespaces import enter, isolate
from presence_lab import ADDRESSES, PEERS, Lab, get, run, wait

PRIVATE = "172.17.0.2"
SHARED = ("192.0.2.101", "192.0.2.102", "192.0.2.103", "192.0.2.104")
ENTRY_POINTS = "web: {address: ':80'}\n  tcp: {address: ':81'}\n  udp: {address: ':82/udp'}"
TIMEOUT = 30
# Requests by machine and path.
hits = Counter()


def background(function, *arguments):
    def quietly():
        with suppress(OSError):
            function(*arguments)

    threading.Thread(target=quietly, daemon=True).start()


def bind(machine, port, kind=socket.SOCK_STREAM):
    def inside():
        if machine in PEERS:
            enter(f"/run/netns/{machine}")
        return socket.socket(type=kind)

    with ThreadPoolExecutor(1) as thread:
        bound = thread.submit(inside).result()
    bound.bind((SHARED[0] if kind == socket.SOCK_DGRAM and machine not in PEERS else "", port))
    return bound


def listen(machine, port, serve):
    def accept():
        while True:
            background(serve, machine, listener.accept()[0])

    listener = bind(machine, port)
    listener.listen(512)
    background(accept)


def serve_http(machine, connection):
    with connection, connection.makefile("rb") as lines:
        while start := lines.readline():
            path, headers = start.split()[1].decode(), http.client.parse_headers(lines)
            hits[machine, path] += 1
            if path == "/endless":
                connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                while True:
                    connection.sendall(bytes(65536))
            if path == "/upgrade":
                connection.sendall(b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
                for line in lines:
                    connection.sendall(machine.encode() + line)
                return
            head = f"302 Found\r\nLocation: http://{PRIVATE}:9004/health" if path == "/moved" else "200 OK"
            body = {"/client": headers["X-Forwarded-For"], "/source": connection.getpeername()[0]}.get(path, machine)
            connection.sendall(f"HTTP/1.1 {head}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


def serve_tcp(machine, connection):
    """Responds only after the client's half-close."""
    with connection, connection.makefile("rb") as stream:
        connection.sendall(machine.encode() + stream.read())


def serve_udp(machine, bound):
    while True:
        datagram, client = bound.recvfrom(65535)
        bound.sendto(machine.encode() + datagram, client)


def owned(owners, port=9000, scheme="http", **options):
    server = {"url": f"{scheme}://{PRIVATE}:{port}"} if scheme else {"address": f"{PRIVATE}:{port}"}
    return {"loadBalancer": {"servers": [{**server, "owner": {"peers": [peer]}} for peer in owners], **options}}


def shared(*hosts, **options):
    return {"loadBalancer": {"servers": [{"url": f"http://{host}:9000"} for host in hosts], **options}}


def prepare(program, directory, services, tcp=None, udp=None):
    """Each HTTP service has a router for the host of its name."""
    lab = Lab(program, directory, f"\nproviders: {{file: {{filename: {directory}/routes.yml}}}}", ENTRY_POINTS)
    for peer in PEERS:
        run(f"ip -n {peer} address add {PRIVATE}/32 dev lo")
    for address in SHARED:
        run(f"ip address add {address}/24 dev hub")
    for machine in [*PEERS, "shared"]:
        listen(machine, 9000, serve_http)
        listen(machine, 9004, serve_http)
        listen(machine, 9001, serve_tcp)
        background(serve_udp, machine, bind(machine, 9002, socket.SOCK_DGRAM))
    routers = {name: {"rule": f"Host(`{name}`)", "service": name, "entryPoints": ["web"]} for name in services}
    routes = {
        "http": {"routers": routers, "services": services, "serversTransports": {"any": {"insecureSkipVerify": True}}},
        "tcp": {
            "routers": {"tcp": {"rule": "HostSNI(`*`)", "service": "tcp", "entryPoints": ["tcp"]}},
            "services": {"tcp": tcp or owned("b", 9001, None, serversTransport="proxy")},
            "serversTransports": {
                "proxy": {"terminationDelay": "1m", "proxyProtocol": {"version": 1}},
                "plain": {"terminationDelay": "1m"},
            },
        },
        "udp": {"routers": {"udp": {"service": "udp"}}, "services": {"udp": udp or owned("bc", 9002, None)}},
    }
    (directory / "routes.yml").write_text(json.dumps(routes))
    return lab


def start(lab):
    lab.start(*PEERS)
    lab.wait_ready()
    for peer in PEERS:
        wait("the routes", partial(servers, peer, "tcp"))
    wait("healthy servers", lambda: all(one.get("healthy", True) for peer in PEERS for one in servers(peer)))
    return lab


def api(peer, path):
    # Most callers poll.
    time.sleep(0.1)
    return get(ADDRESSES[peer], path, timeout=TIMEOUT)


def servers(peer, service=None):
    return json.loads(api(peer, "/api/servers" + (f"?service={service}@file" if service else "")))


def metric(peer, series):
    return float(re.search(rf"(?m)^{re.escape(series)} (\S+)", api(peer, "/metrics"))[1])


def exchange(peer, host, path="/", **headers):
    with closing(http.client.HTTPConnection(ADDRESSES[peer], timeout=TIMEOUT)) as connection:
        connection.request("GET", path, headers={"Host": host, **headers})
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else response.status, response.headers


def fetch(*arguments, **headers):
    """The body, or the status of a failure."""
    return exchange(*arguments, **headers)[0]


def open_stream(peer, host, path):
    connection = socket.create_connection((ADDRESSES[peer], 80), TIMEOUT)
    upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n" if path == "/upgrade" else ""
    connection.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n{upgrade}\r\n".encode())
    assert connection.recv(4096).startswith(b"HTTP/1.1 101" if upgrade else b"HTTP/1.1 200")
    return connection


def echo(connection, data=b"\n"):
    connection.sendall(data)
    return connection.recv(65535)


def over_tcp(peer, data=b""):
    with socket.create_connection((ADDRESSES[peer], 81), TIMEOUT) as connection:
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)
        return connection.makefile("rb").read()


def udp_session(peer, timeout=TIMEOUT):
    session = socket.socket(type=socket.SOCK_DGRAM)
    session.settimeout(timeout)
    session.connect((ADDRESSES[peer], 82))
    return session


def udp_reply(session):
    with suppress(TimeoutError):
        return echo(session)


@contextmanager
def traffic(peer, host):
    """No request may fail meanwhile."""

    def visit():
        while not done.wait(0.1):
            assert (response := fetch(peer, host)) in PEERS, response

    done = threading.Event()
    with ThreadPoolExecutor(4) as pool:
        visitors = [pool.submit(visit) for _ in range(4)]
        try:
            yield
        finally:
            done.set()
    for visitor in visitors:
        visitor.result()


def openssl(command, *more):
    subprocess.run(["openssl", *command.split(), *more], check=True, capture_output=True)


def protocols(program, directory):
    strategies = {name: owned("abc", strategy=name) for name in ["wrr", "p2c", "leasttime"]}
    services = {
        **strategies,
        "one": owned("b"),
        "tls": owned("b", 9003, "https", serversTransport="any"),
        "h2c": owned("b", 8080, "h2c"),
        "checked": owned("c", healthCheck={"path": "/moved", "port": 9004}),
        "mirrored": {"mirroring": {"service": "one", "mirrors": [{"name": "checked", "percent": 100}]}},
        "sticky": owned("abc", sticky={"cookie": {}}),
        "local": owned("bc", preferLocal=True),
    }
    lab = prepare(program, directory, services)
    openssl("req -x509 -newkey ed25519 -nodes -keyout tls.key -out tls.crt -subj /CN=server")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("tls.crt", "tls.key")
    listen("b", 9003, lambda machine, plain: serve_http(machine, tls.wrap_socket(plain, server_side=True)))
    start(lab)
    unread = open_stream("a", "one", "/endless")
    for peer in PEERS:
        assert [fetch(peer, host) for host in ["one", "tls", "tls", "checked"]] == list("bbbc")
        assert json.loads(fetch(peer, "h2c", "/api/cluster"))["name"] == "b"
        assert fetch(peer, "one", "/client") == "192.0.2.100"
        assert echo(open_stream(peer, "one", "/upgrade")) == b"b\n"
        assert fetch(peer, "mirrored", "/copy") == "b"
        header, _, rest = over_tcp(peer, data := os.urandom(300_000)).partition(b"\r\n")
        assert header.startswith(b"bPROXY TCP4 192.0.2.100 "), header
        assert rest == data
        sessions = [udp_session(peer) for _ in range(4)]
        owners = [echo(session, b"") for session in sessions]
        assert set(owners) == {b"b", b"c"}, owners
        assert [echo(session, data[:60_000]) for session in sessions] == [owner + data[:60_000] for owner in owners]
    unread.close()
    wait("the copies and the probes", lambda: hits["c", "/copy"] == 3 and hits["c", "/health"] >= 3)
    assert {machine for machine, _ in list(hits)} == {"b", "c"}, hits
    assert not hits["b", "/moved"] + hits["b", "/health"]
    for name in strategies:
        wait(name, lambda name=name: fetch("a", name, f"/{name}") and all(hits[it, f"/{name}"] for it in PEERS))
    for _ in PEERS:
        owner, headers = exchange("a", "sticky")
        assert {fetch(peer, "sticky", Cookie=headers["Set-Cookie"].split(";")[0]) for peer in PEERS} == {owner}
    assert [{fetch(peer, "local") for _ in range(6)} for peer in PEERS] == [{"b", "c"}, {"b"}, {"c"}]
    shown = [(one["server"], one.get("via")) for one in servers("a", "wrr")]
    assert shown == [(f"http://{PRIVATE}:9000#{peer}", None if peer == "a" else peer) for peer in PEERS], shown
    rejections(directory)


def rejections(directory):
    """A caller with the cluster's secret reaches only what the peer's own plan lists."""

    def derive(purpose):
        key = hmac.digest(b"pontoon cluster 1", (directory / "secret").read_bytes().strip(), "sha256")
        return hmac.digest(key, purpose + b"\1", "sha256")

    def call(caller="a", to="b", dialed=None, address=None, **changes):
        server = {"protocol": "tcp", "host": PRIVATE, "port": 9000, "container": "", **changes}
        destination = {"server": server, "port": dialed or server["port"], "address": address}
        request = json.dumps({"from": caller, "to": to, "destination": destination}).encode()
        with tls.wrap_socket(socket.create_connection((ADDRESSES["b"], 7300), TIMEOUT)) as connection:
            if not (response := echo(connection, len(request).to_bytes(2, "big") + request)):
                return None
            return json.loads(response[2:])["error"] or echo(connection, b"GET / HTTP/1.1\r\n\r\n").split()[-1]

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_alpn_protocols(["pontoon-relay/1"])
    with suppress(ssl.SSLError, ConnectionError):
        assert call() is None, "a caller without a certificate got a response"
    Path("ca.key").write_bytes(bytes.fromhex("302e020100300506032b657004220420") + derive(b"certificate authority"))
    openssl("req -x509 -key ca.key -out ca.crt -subj", f"/CN=pontoon {derive(b'key id')[:4].hex()}")
    openssl("req -key tls.key -CA ca.crt -CAkey ca.key -out peer.crt -subj /CN=a -addext basicConstraints=CA:false")
    tls.load_cert_chain("peer.crt", "tls.key")
    assert call() == call(address=f"{SHARED[0]}:9000") == b"b"
    assert [call(caller="d"), call(to="c")] == ["notMember", "wrongPeer"]
    outside = [
        {"port": 9004},
        {"dialed": 9004},
        {"protocol": "udp"},
        {"container": "other"},
        {"container": None},
        {"host": "127.0.0.1"},
        {"host": SHARED[0], "container": None},
    ]
    with ThreadPoolExecutor(len(outside)) as pool:
        assert set(pool.map(lambda changes: call(**changes), outside)) == {"notInPlan"}
    assert metric("b", 'pontoon_relay_connections_total{result="rejected"}') >= len(outside) + 2


def lost_hosts(program, directory):
    def wait_for(healthy):
        wait(healthy, lambda: "".join(one["server"][-1] for one in servers("a", "web") if one["healthy"]) == healthy)

    services = {"web": owned("abc"), "one": owned("b", healthCheck={"path": "/", "interval": "1h"})}
    lab = start(prepare(program, directory, services, owned("bc", 9001, None, serversTransport="plain")))
    sessions = [udp_session("a", 1) for _ in range(4)]
    for session in sessions:
        wait("a reply", partial(udp_reply, session))
    with traffic("a", "web"):
        wait("pooled connections", lambda: hits["c", "/"] > 3)
        lab.link("c", "down")
        assert [over_tcp("a"), over_tcp("a")] == [b"b", b"b"]
        wait_for("ab")
        wait("the sessions at b", lambda: {udp_reply(session) for session in sessions} == {b"b\n"})
        # From here on, there is no quorum.
        lab.signal("b", signal.SIGSTOP)
        wait_for("a")
        assert fetch("a", "one") == 503
        lab.signal("b", signal.SIGCONT)
        wait("b's server", lambda: fetch("a", "one") == "b")
        lab.signal("b", signal.SIGKILL)
        wait_for("a")
        lab.processes["b"].wait()
        lab.start("b")
        wait("b's server", lambda: fetch("a", "one") == "b")
        with open_stream("a", "one", "/upgrade") as stream:
            lab.processes["b"].terminate()
            wait_for("a")
            assert echo(stream) == b"b\n"
        assert lab.processes["b"].wait(TIMEOUT) == 0


def fallback(program, directory):
    def block(is_blocked):
        """The first address has no route, and packets to the others vanish."""
        run(f"ip -n a route {'add' if is_blocked else 'del'} unreachable {SHARED[0]}")
        for address in SHARED[1:]:
            run(f"ip -n a neigh {'replace' if is_blocked else 'del'} {address} lladdr 02:00:00:00:00:99 dev eth0")

    services = {
        "new": shared(SHARED[0]),
        "pooled": shared(SHARED[1]),
        "corrected": {"loadBalancer": {"servers": [{"url": f"http://{SHARED[0]}:9006"}]}},
        "checked": shared(*SHARED[2:], healthCheck={"path": "/", "interval": "1s", "timeout": "1s"}),
        "off": shared(SHARED[0], relayFallback=False),
        "loopback": {"loadBalancer": {"servers": [{"url": "http://127.0.0.1:9005"}, {"url": "http://localhost:9005"}]}},
    }
    tcp = {"loadBalancer": {"servers": [{"address": f"{SHARED[0]}:9001"}], "serversTransport": "plain"}}
    udp = {"loadBalancer": {"servers": [{"address": f"{SHARED[0]}:9002"}]}}
    lab = prepare(program, directory, services, tcp, udp)
    listen("b", 9005, serve_http)
    # So only b relays for a.
    startup = directory / "c.yml"
    startup.write_text(startup.read_text().replace("cluster:\n", "cluster:\n  relayFallback: false\n"))
    start(lab)
    assert fetch("a", "pooled", "/source") == ADDRESSES["a"]
    assert [fetch("a", "loopback"), fetch("b", "loopback")] == [502, "b"]
    block(True)
    assert [fetch("a", host, "/source") for host in ["new", "pooled", "off"]] == [ADDRESSES["b"], ADDRESSES["b"], 502]
    assert over_tcp("a") == b"shared"
    assert wait("a datagram", partial(udp_reply, udp_session("a", 0.5))) == b"shared\n"
    wait("relayed checks", lambda: all(one["healthy"] and one.get("via") == "b" for one in servers("a", "checked")))
    wait("a request", lambda: fetch("a", "checked", "/source") == ADDRESSES["b"])
    wait("a problem", lambda: "a reaches no server of new@file" in api("a", "/api/problems"))
    assert fetch("a", "loopback") == 502
    run(f"ip -n c route add unreachable {SHARED[0]}")
    assert fetch("c", "new") == 502
    # That no peer has reached the wrong port says nothing about the right one.
    assert fetch("a", "corrected") == 502
    edited = directory / "routes.new"
    edited.write_text((directory / "routes.yml").read_text().replace(":9006", ":9004"))
    edited.replace(directory / "routes.yml")
    wait("the corrected port", lambda: all(":9004" in str(servers(peer, "corrected")) for peer in "ab"))
    assert fetch("a", "corrected", "/source") == ADDRESSES["b"]
    block(False)
    wait("the direct paths", lambda: metric("a", "pontoon_relay_fallback_services") == 0)
    assert {fetch("a", host, "/source") for host in ["new", "pooled", "off"]} == {ADDRESSES["a"]}


def at(address, **options):
    return {"loadBalancer": {"servers": [{"url": f"http://{address}"}], **options}}


def configure(directory, old, new):
    for peer in PEERS:
        startup = directory / f"{peer}.yml"
        startup.write_text(startup.read_text().replace(old, new))


def serve_docker(_machine, connection):
    """An engine with one container, on a bridge outside Docker's default pools."""
    labels = {"traefik.http.services.box.loadbalancer.server.port": "9000"}
    network = {"Name": "apps", "Driver": "bridge", "IPAM": {"Config": [{"Subnet": "10.88.0.0/16"}]}}
    resources = docker_resources([container("box", labels, "10.88.0.2", "apps")], [network])
    with connection, connection.makefile("rb") as lines:
        while start := lines.readline().decode():
            http.client.parse_headers(lines)
            body = json.dumps(next((found for path, found in resources.items() if path in start), {}))
            connection.sendall(f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


def host_local(program, directory):
    """Only b has a program at these addresses."""
    local, ordinary = ["172.17.0.1", "10.88.0.1", "host.docker.internal", "home"], ["172.31.4.1", "db", "wiki"]
    lab = prepare(program, directory, {host.replace(".", "-"): at(f"{host}:9005") for host in local + ordinary})
    docker = f"docker: {{endpoint: 'tcp://{SHARED[0]}:2375', watch: false, runsOn: eachPeer}}"
    configure(directory, "providers: {", f"providers: {{{docker}, ")
    listen("shared", 2375, serve_docker)
    listen("b", 9005, serve_http)
    for address in ["172.17.0.1", "10.88.0.1", "172.31.4.1"]:
        run(f"ip -n b address add {address}/32 dev lo")
    Path("hosts").write_text("172.31.4.1 host.docker.internal db\n10.88.0.1 home\n")
    # Only the engine of b resolves the name of its container. Each peer keeps the mounts that it starts with.
    Path("hosts-of-b").write_text(Path("hosts").read_text() + "10.88.0.1 wiki\n")
    run("mount --bind hosts-of-b /etc/hosts")
    lab.start("b")
    wait("the start of b", lambda: api("b", "/api/version"))
    run("mount --bind hosts /etc/hosts")
    lab.start("a", "c")
    lab.wait_ready()
    wait("the routes", lambda: all(servers(peer, "wiki") for peer in PEERS))
    wait("the container", lambda: all("box@docker" in api(peer, "/api/http/services") for peer in PEERS))
    for host in ordinary + local:
        seen = [fetch(peer, host.replace(".", "-")) for peer in "ba"]
        assert seen == ["b", 502 if host in local else "b"], (host, seen)


def wait_quiet(lab):
    """Waits until no peer opens a connection for longer than the pause between two probes."""

    def opened():
        tables = [Path(f"/proc/{process.pid}/net/snmp").read_text() for process in lab.processes.values()]
        return [re.findall(r"(?m)^Tcp:.*", table)[1].split()[5] for table in tables]

    def is_quiet():
        before = opened()
        time.sleep(3)
        return opened() == before

    # The relay's tries end after 30 s without a request.
    waits.wait("no more connections", is_quiet, TIMEOUT + uncapped(30))


def idle(program, directory):
    os.environ["PONTOON_TEST_WAIT_SECONDS_MAX"] = "4"
    services = {"stopped": at(f"{SHARED[1]}:9006"), "relayed": shared(SHARED[0])}
    lab = start(prepare(program, directory, {**services, "off": shared(SHARED[0], relayFallback=False)}))
    run(f"ip -n a route add unreachable {SHARED[0]}")
    assert [fetch("a", "stopped"), fetch("a", "off")] == [502, 502]
    # Requests on a pooled connection keep the detour.
    for _ in range(30):
        assert fetch("a", "relayed") == "shared"
        time.sleep(0.2)
    assert "relaying has ended" not in lab.log("a")
    wait_quiet(lab)
    assert metric("a", "pontoon_relay_fallback_services") == 0
    assert fetch("a", "relayed") == "shared"


def fitness(program, directory):
    def stay_fit():
        for _ in range(10):
            assert (seen := [api(peer, "/ready/fit") for peer in PEERS]) == ["fit\n"] * 3, seen

    def wait_for(grade):
        wait(grade, lambda: fetch("a", "shop") and api("a", "/ready/fit") == f"{grade}\n")

    tool = at("127.0.0.1:9005", healthCheck={"path": "/", "interval": "1s", "timeout": "10s"})
    services = {"tool": tool, "shop": shared(SHARED[0], relayFallback=False)}
    # Nobody uses the TCP service, so only a measurement shows its state.
    tcp = {"loadBalancer": {"servers": [{"address": f"{SHARED[0]}:9001"}], "serversTransport": "plain"}}
    lab = prepare(program, directory, services, tcp)
    configure(directory, "cluster:\n", "cluster:\n  fitness: {interval: 250ms}\n")
    listen("b", 9005, serve_http)
    lab.start(*PEERS)
    lab.wait_ready()
    wait("the tool on b alone", lambda: [fetch(peer, "tool") for peer in PEERS] == [503, "b", 503])
    wait("fit peers", lambda: {api(peer, "/ready/fit") for peer in PEERS} == {"fit\n"})
    stay_fit()
    run(f"ip -n a route add unreachable {SHARED[0]}")
    wait_for("degraded (upstreams)")
    # A service that is relayed is served.
    assert over_tcp("a") == b"shared"
    wait_for("fit")
    stay_fit()


def main():
    isolate()
    program, name = sys.argv[1:]
    program = str(Path(program).resolve())
    # With one core, the next request finds the pooled connection.
    os.environ["PONTOON_CORES"] = "1" if name == "fallback" else "2"
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        os.chdir(directory)
        try:
            scenarios = [protocols, lost_hosts, fallback, host_local, idle, fitness]
            {one.__name__: one for one in scenarios}[name](program, Path(directory))
        except BaseException:
            for log in sorted(Path(directory).glob("*.log")):
                print(log.name, *log.read_text().splitlines()[-25:], sep="\n", file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
