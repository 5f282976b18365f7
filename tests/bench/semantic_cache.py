#!/usr/bin/env python3
"""Counts the semantic cache's right and wrong hits on labelled pairs, with the real all-MiniLM-L6-v2.

It needs `pip install onnxruntime 'tokenizers>=1' huggingface_hub`, and downloads the model (90 MB) once.
The exit status is 1 if more than 1 % of the pairs that should miss hit.
"""

import argparse
import ast
import csv
import http.client
import importlib
import json
import os
import random
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from kit.peer import Peer
from kit.web import JSON, Call, Reply, Responder

MODEL = "Xenova/all-MiniLM-L6-v2"
TOKENS_MAX = 256
WRONG_HITS_MAX = 0.01


class Pair(NamedTuple):
    kind: str
    expected: str
    first: str
    second: str


class Embedder:
    """Mean pooling over at most 256 tokens, as in sentence-transformers."""

    def __init__(self) -> None:
        hub, onnx, tokenizers = map(importlib.import_module, ["huggingface_hub", "onnxruntime", "tokenizers"])
        tokenizer = tokenizers.Tokenizer.from_file(hub.hf_hub_download(MODEL, "tokenizer.json"))
        tokenizer.padding, tokenizer.truncation = None, tokenizers.Truncation(max_length=TOKENS_MAX)
        self.tokenizer = tokenizer.compile()
        options = onnx.SessionOptions()
        options.intra_op_num_threads = 1
        self.session = onnx.InferenceSession(hub.hf_hub_download(MODEL, "onnx/model.onnx"), options)

    def embed(self, text: str) -> list[float]:
        ids = list(map(int, self.tokenizer.encode(text).ids))
        inputs = {"input_ids": [ids], "attention_mask": [[1] * len(ids)], "token_type_ids": [[0] * len(ids)]}
        return [float(number) for number in self.session.run(None, inputs)[0][0].mean(axis=0)]


def start_provider(embedder: Embedder) -> str:
    """Its chat model repeats the question, which shows whose answer a client gets."""

    def respond(call: Call) -> Reply:
        request = json.loads(call.body)
        if call.path.endswith("/embeddings"):
            return 200, {"data": [{"embedding": embedder.embed(request["input"])}]}, JSON
        message = {**request["messages"][-1], "role": "assistant"}
        return 200, {"choices": [{"index": 0, "message": message, "finish_reason": "stop"}]}, JSON

    return Responder(respond).url


@contextmanager
def gateway(binary: Path, provider: str, options: dict[str, object]) -> Iterator[str]:
    vectorizer = {"ollama": {"model": "all-minilm", "baseUrl": provider, "clientConfig": {"timeoutSeconds": 60}}}
    routing = {
        "routers": {"ai": {"rule": "PathPrefix(`/`)", "middlewares": ["cache"], "service": "models"}},
        "middlewares": {"cache": {"plugin": {"semantic-cache": {"vectorizer": vectorizer, **options}}}},
        "services": {"models": {"ai": {"targets": [{"provider": "compatible", "baseUrl": provider}]}}},
    }
    startup = {"entryPoints": {"web": {"address": "127.0.0.1:0"}}, "providers": {"file": {"filename": "routes.yml"}}}
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "routes.yml").write_text(json.dumps({"http": routing}))
        peer = Peer(Path(directory), {**startup, "log": {"level": "WARN"}})
        peer.launch(binary.resolve(), os.environ)
        try:
            peer.wait(60)
            yield peer.addresses()["web"]
        finally:
            peer.kill()
            print(peer.log(), end="", file=sys.stderr)


def is_hit(address: str, pair: Pair, user: str) -> bool:
    """Each `user` has entries of its own, so pairs do not affect each other."""
    with closing(http.client.HTTPConnection(address, timeout=120)) as connection:
        for text in pair.first, pair.second:
            body = {"model": "chat", "user": user, "messages": [{"role": "user", "content": text}]}
            connection.request("POST", "/v1/chat/completions", json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            answer = json.load(response)["choices"][0]["message"]["content"]
            hit = response.headers["x-cache-status"] == "Hit"
            if answer != (pair.first if hit else text):
                sys.exit(f"X-Cache-Status contradicts the answer: {pair}")
    return hit


def read_pairs(path: Path) -> list[Pair]:
    lines = [line for line in path.read_text("utf-8-sig").split("\n") if line and not line.startswith("#")]
    pairs = [Pair(*line.replace("\\n", "\n").split("\t")) for line in lines]
    if any(pair.expected not in {"hit", "miss"} for pair in pairs):
        sys.exit(f"{path}: the second column must be `hit` or `miss`")
    return pairs


def read_public_pairs(path: Path) -> list[Pair]:
    """Skips the header and damaged rows. PAWS's generator writes its sentences as Python's literals of bytes."""

    def text(field: str) -> str:
        return str(ast.literal_eval(field).decode()) if field.startswith(("b'", 'b"')) else field

    labels = {"0": "miss", "0.0": "miss", "1": "hit", "1.0": "hit"}
    with path.open(encoding="utf-8-sig", newline="") as file:
        rows = [row[-3:] for row in csv.reader(file, delimiter="\t") if len(row) > 3 and row[-1] in labels]
    return [Pair(path.stem, labels[label], text(first), text(second)) for first, second, label in rows]


def report(name: str, hits: list[bool]) -> float:
    share = sum(hits) / max(len(hits), 1)
    print(f"{name:40} {sum(hits):4} of {len(hits):4} hit  {share:6.1%}")
    return share


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    default = Path(__file__).with_name("semantic_cache_pairs.tsv")
    parser.add_argument("--pairs", type=Path, default=default, help="columns: kind, hit or miss, first, second")
    parser.add_argument("--public", type=Path, help="a TSV file of Quora or PAWS; last columns: first, second, 0 or 1")
    parser.add_argument("--sample", type=int, help="only so many pairs, chosen with a fixed seed")
    parser.add_argument("--options", type=json.loads, default={}, help="options of the middleware, as JSON")
    parser.add_argument("--verbose", action="store_true", help="print each pair with an unexpected result")
    arguments = parser.parse_args()
    kinds: dict[str, list[bool]] = defaultdict(list)
    pairs = read_public_pairs(arguments.public) if arguments.public else read_pairs(arguments.pairs)
    if not pairs:
        sys.exit("the file has no pairs")
    if arguments.sample:
        pairs = random.Random(1).sample(pairs, min(arguments.sample, len(pairs)))
    totals: dict[str, list[bool]] = {"hit": [], "miss": []}
    with gateway(arguments.binary, start_provider(Embedder()), arguments.options) as address:
        for number, pair in enumerate(pairs):
            hit = is_hit(address, pair, str(number))
            kinds[f"should {pair.expected}: {pair.kind}"].append(hit)
            totals[pair.expected].append(hit)
            if arguments.verbose and hit != (pair.expected == "hit"):
                print(pair)
    for kind, hits in sorted(kinds.items()):
        report(kind, hits)
    report("all that should hit", totals["hit"])
    return int(report("all that should miss", totals["miss"]) > WRONG_HITS_MAX)


if __name__ == "__main__":
    sys.exit(main())
