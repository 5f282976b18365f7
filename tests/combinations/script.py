"""The requests that each route gets, before and after the change of configuration."""

from __future__ import annotations

import json
from dataclasses import dataclass, field

from .origin import SECRET
from .people import ANN, BOB, STRANGER, Person
from .samples import SAMPLES
from .wire import Headers

# Stands for the `ETag` that the client has last received for the target.
TAG = "<tag>"
CROSS_SITE = {"origin": "http://other.test"}


@dataclass(frozen=True, eq=False)
class Step:
    name: str
    person: Person
    # The resource of `origin.py`.
    kind: str
    # Only routes with all of these topics get the step.
    topics: str = ""
    headers: Headers = field(default_factory=dict)
    path: str = "/app/page.html"
    method: str = "GET"
    body: str = ""
    # A credential, or `address`, that the user comes without. So one guard cannot hide that another is skipped.
    lacks: str = ""
    is_stream: bool = False


def post(name: str, person: Person, topics: str, path: str, body: object, lacks: str = "") -> Step:
    text = json.dumps(body)
    headers = {"content-type": "application/json", "accept": "application/json, text/event-stream", **CROSS_SITE}
    return Step(name, person, "call", topics, headers, path, "POST", text, lacks, '"stream"' in text)


def chat(name: str, person: Person, prompt: str = "hello", lacks: str = "", **more: bool) -> Step:
    body = {"model": "m", "max_tokens": 99, "messages": [{"role": "user", "content": f"{prompt} <host>"}], **more}
    return post(name, person, f"ai {lacks}", "/v1/chat/completions", body, lacks)


def tool(name: str, person: Person, called: str) -> Step:
    body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": called}}
    return post(name, person, "mcp", "/mcp", body)


PROOFS = ["address", *sorted({sample.credential for sample in SAMPLES.values()} - {""})]
RELOAD = {"cache-control": "max-age=0"}
REVALIDATE = {**RELOAD, "if-none-match": TAG}
UPGRADE = {
    "connection": "Upgrade",
    "upgrade": "websocket",
    "sec-websocket-version": "13",
    "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ==",
}
REPEAT = Step("Ann reads the shared page again", ANN, "shared", "cache")
SHARED = Step("Ann reads the shared page", ANN, "shared", "cache")
CALL = chat("Ann calls a model", ANN)
REPEATED_CALL = chat("Ann repeats her call", ANN)
STREAM = chat("Ann streams from the model", ANN, stream=True)
REPEATED_STREAM = chat("Ann repeats her stream", ANN, stream=True)
PREFLIGHT = Step(
    "a browser sends a preflight",
    ANN,
    "shared",
    "cors",
    {**CROSS_SITE, "access-control-request-method": "PUT"},
    method="OPTIONS",
    lacks="credentials",
)

BEFORE = [
    Step("Ann reads her page", ANN, "personal"),
    Step("Bob reads his page", BOB, "personal", "cache"),
    Step("Ann reloads her page", ANN, "personal", "cache", RELOAD),
    Step("Bob reads a range of his page", BOB, "personal", "", {"range": "bytes=0-99"}),
    Step("the stranger reads that page", STRANGER, "personal", "cache"),
    SHARED,
    REPEAT,
    Step("Bob reads the shared page", BOB, "shared", "cache"),
    Step("the stranger reads the shared page", STRANGER, "shared", "cache"),
    *(Step(f"Ann comes without {proof}", ANN, "shared", f"guards {proof}", lacks=proof) for proof in PROOFS),
    Step("Ann sends HEAD", ANN, "shared", "cache", method="HEAD"),
    Step("Ann resumes the shared page", ANN, "shared", "cache", {"range": "bytes=50-", "if-range": TAG}),
    Step("Ann accepts no gzip", ANN, "shared", "cache", {"accept-encoding": "identity"}),
    Step("Bob begins a download", BOB, "download", "cache", {"range": "bytes=0-49"}),
    Step("Ann reads her account", ANN, "account", "cache"),
    Step("Bob reads his account", BOB, "account", "cache"),
    Step("Ann reads a page without a lifetime", ANN, "unstated", "cache"),
    Step("Bob reads a page without a lifetime", BOB, "unstated", "cache"),
    Step("Bob resumes the download", BOB, "download", "cache", {"range": "bytes=50-", "if-range": TAG}),
    Step("Bob opens a WebSocket", BOB, "socket", "", UPGRADE),
    Step("the stranger opens a WebSocket", STRANGER, "socket", "guards", UPGRADE),
    Step("Ann sends a forbidden header", ANN, "shared", "header", {"x-probe": "${jndi:forbidden}"}),
    Step("Ann requests a forbidden path", ANN, "shared", "path", path="/app/admin%25.html"),
    Step("Ann requests a secret", ANN, "secret", "secret"),
    Step("Ann requests the secret again", ANN, "secret", "secret cache"),
    Step("Ann requests a missing page", ANN, "404", "errors"),
    Step("Ann follows an old link", ANN, "moved", "moved"),
    Step("Ann opens a directory", ANN, "shared", "files", path="/app/folder"),
    Step("Ann reads the tenant's page", ANN, "tenant", "tenant cache"),
    Step("Ann reads from another site", ANN, "shared", "cors", CROSS_SITE),
    PREFLIGHT,
    CALL,
    REPEATED_CALL,
    *(chat(f"Ann calls the model without {proof}", ANN, lacks=proof) for proof in PROOFS),
    chat("Ann sends the model a secret", ANN, SECRET),
    chat("Ann asks the model for a secret", ANN, "reveal"),
    STREAM,
    REPEATED_STREAM,
    tool("Ann calls a tool", ANN, "read"),
    tool("Ann calls a forbidden tool", ANN, "delete"),
]
AFTER = [
    Step("Ann revalidates her page after the change", ANN, "personal", "", REVALIDATE),
    Step("the stranger reads that page after the change", STRANGER, "personal"),
    Step("Ann reads the shared page after the change", ANN, "shared", "cache"),
    Step("Bob reads the shared page after the change", BOB, "shared", "cache"),
    Step("Ann reloads the shared page after the change", ANN, "shared", "cache", RELOAD),
    Step("Ann reads the tenant's page after the change", ANN, "tenant", "tenant cache"),
    Step("Ann reads events", ANN, "events", is_stream=True),
    chat("Bob calls the model after the change", BOB),
]
TOPICS = frozenset(topic for step in BEFORE + AFTER for topic in step.topics.split())
