"""Real peers on loopback for the measuring tools: started, asked, measured, ended. Standard library only."""
import hashlib, http.client, json, os, re, shutil, signal, socket, subprocess, tempfile
from pathlib import Path

import kit.cluster, kit.peer
from kit.ports import free_ports
from kit.processes import TIED, kill, spawn
from kit.waits import wait

HZ = os.sysconf("SC_CLK_TCK")
TOKEN = "bench_0123456789abcdef"
HERE = os.path.dirname(os.path.abspath(__file__))


def until(condition, limit, what):
    return wait(what, condition, limit, 0.002)


class Backend:
    """backend.c of this folder: answers `/b/N` with N bytes."""

    def __init__(self, folder):
        program = os.path.join(folder, "backend")
        subprocess.run(["gcc", "-O2", "-pthread", "-o", program, os.path.join(HERE, "backend.c")], check=True)
        self.port = free_ports(1)[0]
        self.process = spawn([*TIED, program, self.port])

    def end(self):
        kill(self.process)


class Peer:
    def __init__(self, program, folder, name, web, api, lines, cores=1):
        self.name, self.web, self.api, self.cores = name, web, api, cores
        self.program, self.home = program, os.path.join(folder, name)
        os.makedirs(self.home, exist_ok=True)
        tokens = os.path.join(self.home, "tokens")
        with open(tokens, "w") as file:
            file.write(f"bench admin sha256:{hashlib.sha256(TOKEN.encode()).hexdigest()}\n")
        self.launcher = kit.peer.Peer(Path(self.home),
                       f"entryPoints:\n  web: {{ address: '127.0.0.1:{web}' }}\n"
                       f"  traefik: {{ address: '127.0.0.1:{api}' }}\n"
                       f"api: {{ insecure: true, writable: true, tokenFile: {tokens} }}\nping: {{}}\n"
                       f"metrics: {{ prometheus: {{}} }}\n"
                       f"log: {{ level: INFO, filePath: {self.home}/log }}\n" + lines.replace("{home}", self.home), "pontoon")
        self.process = None

    def launch(self):
        self.launcher.launch(os.path.abspath(shutil.which(self.program) or self.program), dict(os.environ, PONTOON_CORES=str(self.cores)))
        self.process = self.launcher.process

    def start(self):
        self.launch()
        self.launcher.wait(120, 0.002)

    def kill(self):
        kill(self.process)

    def end(self):
        if self.process and self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(15)
            except subprocess.TimeoutExpired:
                self.kill()

    def resident(self, field="VmRSS"):
        with open(f"/proc/{self.process.pid}/status") as file:
            return int(re.search(field + r":\s+(\d+)", file.read()).group(1)) * 1024

    def cpu(self):
        with open(f"/proc/{self.process.pid}/stat") as file:
            fields = file.read().rsplit(") ", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / HZ

    def client(self):
        return Client(self.api)

    def call(self, method, path, body=None, kind="application/json"):
        return self.client().call(method, path, body, kind)

    def leader(self):
        try:
            status, body = self.call("GET", "/api/cluster")
        except OSError:
            return None
        return json.loads(body).get("leader") if status == 200 else None

    def log(self):
        try:
            return open(os.path.join(self.home, "log")).read()
        except OSError:
            return ""


class Client:
    """One kept-alive connection to an API."""

    def __init__(self, port, limit=30):
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=limit)

    def call(self, method, path, body=None, kind="application/json"):
        headers = {"Authorization": f"Bearer {TOKEN}"}
        if body is not None:
            headers["Content-Type"] = kind
            body = body if isinstance(body, (bytes, str)) else json.dumps(body)
        self.connection.request(method, path, body, headers)
        response = self.connection.getresponse()
        return response.status, response.read()


class Web:
    """One kept-alive connection to an entry point; raw, so that it costs little."""

    def __init__(self, port):
        self.port = port
        self.socket = None

    def status(self, host, path="/b/1"):
        if self.socket is None:
            self.socket = socket.create_connection(("127.0.0.1", self.port), timeout=10)
        try:
            self.socket.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            data = b""
            while b"\r\n\r\n" not in data:
                more = self.socket.recv(65536)
                if not more:
                    raise OSError("closed")
                data += more
            head, rest = data.split(b"\r\n\r\n", 1)
            length = re.search(rb"(?i)content-length: (\d+)", head)
            left = int(length.group(1)) - len(rest) if length else 0
            while left > 0:
                left -= len(self.socket.recv(left))
            return int(head[9:12])
        except OSError:
            self.socket.close()
            self.socket = None
            raise


def alone(program, folder, lines, cores=1):
    web, api = free_ports(2)
    return Peer(program, folder, "alone", web, api, lines, cores)


def cluster(program, folder, lines="", names=("one", "two", "three"), cores=1):
    """Three peers with real stores, started, with a leader."""
    ports = free_ports(3 * len(names))
    sections = kit.cluster.sections(Path(folder), {name: f"127.0.0.1:{port}" for name, port in zip(names, ports[::3])})
    peers = []
    for number, name in enumerate(names):
        own = f"cluster: {json.dumps(sections[name])}\n"
        peers.append(Peer(program, folder, name, ports[3 * number + 1], ports[3 * number + 2], lines + own, cores))
    for peer in peers:
        peer.launch()
    for peer in peers:
        peer.launcher.wait(120, 0.002)
    until(lambda: all(peer.leader() for peer in peers), 30, "a leader")
    return peers


def workspace():
    folder = os.path.abspath(tempfile.mkdtemp(prefix="pontoon-bench-", dir=os.environ.get("BENCH_DIR")))
    return folder, lambda: shutil.rmtree(folder, ignore_errors=True)


def percentile(values, share):
    values = sorted(values)
    return values[min(len(values) - 1, int(len(values) * share))] if values else float("nan")


def table(rows):
    print("\n| what | figure | bar |\n|---|---:|---|")
    for what, figure, bar in rows:
        print(f"| {what} | {figure} | {bar} |")
