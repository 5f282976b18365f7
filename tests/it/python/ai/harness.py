"""Peers of the program that PONTOON names, for one file of tests."""
import http.client, json, os, random, re, socket, subprocess, tempfile, time, unittest
from pathlib import Path
from types import SimpleNamespace

PROGRAM = os.environ["PONTOON"]
CHAT = "/v1/chat/completions"


def eventually(look, seconds=30):
    end = time.monotonic() + seconds
    while not (found := look()):
        assert time.monotonic() < end, "waited in vain"
        time.sleep(0.05)
    return found


def free_port():
    """Reserved like `free_port` of the Rust tests, and below the range from which other tests' sockets get their ports."""
    for port in random.sample(range(10_100, 30_000), 100):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as reservation, socket.socket() as probe:
            try:
                reservation.bind(f"\0pontoon-test-port-{port}")
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            reservation.detach()  # It stays open until this process ends.
            return port
    raise AssertionError("no free port")


def said(text="Hi", **more):
    return {"model": "m", "messages": [{"role": "user", "content": text}], **more}


def begin(address, method, path, body=None, headers=None):
    connection = http.client.HTTPConnection(address, timeout=60)
    sent = body if body is None or isinstance(body, bytes) else json.dumps(body)
    connection.request(method, path, sent, {"Content-Type": "application/json", "Connection": "close", **(headers or {})})
    return connection.getresponse()


def call(*request):
    with begin(*request) as response:
        raw = response.read()
    events = [json.loads(data) for data in re.findall(rb"^data: (\{.*)$", raw, re.M)]
    whole = json.loads(raw) if raw[:1] in (b"{", b"[") else {}
    choices = [choice for part in [whole, *events] if "choices" in part for choice in part["choices"]]
    text = "".join(str(choice.get("message", choice.get("delta")).get("content") or "") for choice in choices)
    return SimpleNamespace(status=response.status, headers=response.headers, raw=raw, json=whole, events=events, text=text)


def plain(*servers):
    return {"loadBalancer": {"servers": [{"url": server.url} for server in servers]}}


def ai(*targets, **options):
    return {"ai": {"targets": targets, **options}}


class Peer:
    def __init__(self, home, startup, environment):
        self.home, self.environment = home, environment
        home.mkdir()
        (home / "pontoon.yml").write_text(json.dumps(startup))

    def spawn(self):
        (self.home / "ready").unlink(missing_ok=True)
        with open(self.home / "log", "a") as log:
            environment = {**os.environ, **self.environment, "PONTOON_READY_FILE": str(self.home / "ready"), "PONTOON_CORES": "2"}
            command = ["setpriv", "--pdeathsig", "KILL", PROGRAM, "--configFile=pontoon.yml"]
            self.process = subprocess.Popen(command, cwd=self.home, env=environment, stdout=log, stderr=log)

    def wait(self):
        eventually(lambda: (self.home / "ready").exists() or self.process.poll() is not None)
        assert self.process.poll() is None, self.log()
        addresses = dict(line.split() for line in (self.home / "ready").read_text().splitlines())
        self.web, self.api = addresses["web"], addresses["traefik"]

    def kill(self):
        self.process.kill()
        self.process.wait()

    def log(self):
        return (self.home / "log").read_text()


class Case(unittest.TestCase):
    PEERS, STARTUP, ENVIRONMENT = 1, {}, {}
    maxDiff, serial = None, 0

    @classmethod
    def setUpClass(cls):
        cls.root = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        (cls.root / "dynamic").mkdir()
        made = subprocess.check_output([PROGRAM, "token", "tests", "--role", "admin"], text=True, stderr=subprocess.DEVNULL)
        cls.token, line = (line.split(": ")[1] for line in made.splitlines())
        (cls.root / "tokens").write_text(line)
        (cls.root / "secret").write_text(os.urandom(32).hex())
        network = f"127.{random.randrange(128, 255)}.{random.randrange(255)}"
        addresses = {f"edge-{n}": f"{network}.{n}:7300" for n in range(1, cls.PEERS + 1)}
        startup = {
            "entryPoints": {name: {"address": "127.0.0.1:0"} for name in ("web", "traefik")},
            "api": {"insecure": True, "writable": True, "tokenFile": "../tokens"},
            "providers": {"providersThrottleDuration": "20ms", "file": {"directory": "../dynamic"}},
            **cls.STARTUP,
        }
        cluster = lambda name: {"cluster": {"name": name, "address": addresses[name], "dataDir": "data", "secretFile": "../secret", "initialPeers": addresses}}
        cls.peers = [Peer(cls.root / name, {**startup, **(cluster(name) if cls.PEERS > 1 else {})}, cls.ENVIRONMENT) for name in addresses]
        for peer in cls.peers:
            cls.addClassCleanup(peer.kill)
        cls.start(*cls.peers)

    @classmethod
    def start(cls, *peers):
        for step in (Peer.spawn, Peer.wait):
            for peer in peers:
                step(peer)
        is_whole = lambda status: status.get("leader") and sum(peer["reachable"] for peer in status["peers"]) == cls.PEERS
        eventually(lambda: cls.PEERS == 1 or all(is_whole(cls.api("GET", "cluster", peer=n).json) for n in range(cls.PEERS)))

    @classmethod
    def api(cls, method, path, body=None, peer=0):
        return call(cls.peers[peer].api, method, f"/api/{path}", body, {"Authorization": f"Bearer {cls.token}"})

    def command(self, *words, peer=0):
        environment = {**os.environ, "PONTOON_TOKEN": self.token}
        return subprocess.check_output([PROGRAM, *words, "--api", f"http://{self.peers[peer].api}"], text=True, env=environment).strip()

    def put(self, document):
        # 503: the peers are between two leaders.
        return eventually(lambda: (answer := self.api("PUT", "config?wait=all", {"http": document})).status != 503 and answer)

    def document(self, service, *plugins):
        """Everything to `service` through `plugins`, under new names: budgets, rests and caches begin anew."""
        Case.serial += 1
        middlewares = {f"m{Case.serial}-{n}": {"plugin": plugin} for n, plugin in enumerate(plugins)}
        router = {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "service": f"s{Case.serial}", "middlewares": list(middlewares)}
        return {"routers": {"all": router}, "services": {router["service"]: service}, "middlewares": middlewares}

    def serve(self, *parts):
        answer = self.put(self.document(*parts))
        self.assertLess(answer.status, 300, answer.raw)

    def refused(self, words, *parts):
        answer = self.put(self.document(*parts))
        self.assertEqual(answer.status, 422, answer.raw)
        self.assertIn(words, answer.raw.decode())

    def ask(self, body=None, path=CHAT, peer=0, key=None, headers=None):
        return call(self.peers[peer].web, "POST", path, body or said(), {**({"Authorization": f"Bearer {key}"} if key else {}), **(headers or {})})

    def openai(self, retries=0):
        import openai
        return self.enterContext(openai.OpenAI(base_url=f"http://{self.peers[0].web}/v1", api_key="of-the-client", max_retries=retries))

    def anthropic(self, retries=0):
        import anthropic
        return self.enterContext(anthropic.Anthropic(base_url=f"http://{self.peers[0].web}", api_key="of-the-client", max_retries=retries))

    def answers(self, text="Hi", limit=500):
        """What the SDKs make of each format, whole and as a stream: a function each that gives reasoning, text, calls, stop and tokens."""
        one, other = self.openai(), self.anthropic()

        def chat(streams):
            from openai.lib.streaming.chat import ChatCompletionStreamState
            more = {"stream": True, "stream_options": {"include_usage": True}} if streams else {}
            answer = one.chat.completions.create(**said(text), max_tokens=limit, temperature=0, **more)
            if streams:
                state = ChatCompletionStreamState()
                for chunk in answer:
                    state.handle_chunk(chunk)
                answer = state.current_completion_snapshot
            (choice,), usage = answer.choices, answer.usage
            calls = [(call.function.name, json.loads(call.function.arguments)) for call in choice.message.tool_calls or []]
            tokens = usage.prompt_tokens, usage.prompt_tokens_details.cached_tokens, usage.completion_tokens
            return getattr(choice.message, "reasoning_content", ""), choice.message.content or "", calls, choice.finish_reason, tokens

        def responses(streams):
            asked = {"model": "m", "input": text, "max_output_tokens": limit, "temperature": 0}
            if streams:
                with one.responses.stream(**asked) as stream:
                    events = list(stream)
                answer = events[-1].response
                self.assertEqual("".join(event.delta for event in events if event.type == "response.output_text.delta"), answer.output_text)
            else:
                answer = one.responses.create(**asked)
            calls = [(item.name, json.loads(item.arguments)) for item in answer.output if item.type == "function_call"]
            stop = answer.incomplete_details.reason.replace("max_output_tokens", "length") if answer.incomplete_details else "tool_calls" if calls else "stop"
            tokens = answer.usage.input_tokens, answer.usage.input_tokens_details.cached_tokens, answer.usage.output_tokens
            return "".join(item.summary[0].text for item in answer.output if item.type == "reasoning"), answer.output_text, calls, stop, tokens

        def messages(streams):
            asked = said(text, max_tokens=limit, extra_body={"temperature": 0})
            if streams:
                with other.messages.stream(**asked) as stream:
                    answer = stream.get_final_message()
            else:
                answer = other.messages.create(**asked)
            of, usage = lambda kind: [block for block in answer.content if block.type == kind], answer.usage
            stop = {"end_turn": "stop", "max_tokens": "length", "tool_use": "tool_calls", "refusal": "content_filter"}[answer.stop_reason]
            tokens = usage.input_tokens + usage.cache_read_input_tokens, usage.cache_read_input_tokens, usage.output_tokens
            return "".join(b.thinking for b in of("thinking")), "".join(b.text for b in of("text")), [(b.name, b.input) for b in of("tool_use")], stop, tokens

        return {(way.__name__, streams): lambda way=way, streams=streams: way(streams) for way in (chat, responses, messages) for streams in (False, True)}
