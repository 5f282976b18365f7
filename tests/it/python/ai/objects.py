"""Objects at a provider have an owner and a home: each kind, at each place where the SDKs can name it."""

import email
import hashlib
import json
import os
import re
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest.mock import patch
from urllib.parse import parse_qsl, urlsplit

import anthropic
import openai
from harness import CHAT, Case, ai, call, eventually, plain, said
from kit.needs import needs

# Every id of the mock has this, and no client may see it.
RAW = "0ddba11c0ffee0"
RESPONSES, MESSAGES, EDITS = "/v1/responses", "/v1/messages", "/v1/images/edits"
GEMINI = "/v1beta/models/m:generateContent"


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def respond(self):
        self.raw = self.rfile.read(int(self.headers.get("content-length", 0)))
        # A rotated token has the same first letter.
        self.account = (self.headers.get("x-api-key") or self.headers["authorization"].split()[1])[0]
        self.objects, text = self.server.objects.setdefault(self.account, {}), f"{self.path} {self.raw.decode()}"
        self.server.seen.append((self.account, text))
        unknown = [it for it in re.findall(rf"[a-z]+[_-]{RAW}\w+|pontoon\w+", text) if it not in self.objects]
        status = 503 if self.account in self.server.down else 404 if unknown else 200
        body = self.route() if status == 200 else {"error": {"message": f"No such object: {unknown}"}}
        sent = (body if isinstance(body, str) else json.dumps(body)).encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/event-stream" if sent.startswith(b"event") else "application/json")
        self.send_header("Content-Length", str(len(sent)))
        self.send_header("X-Request-Id", self.make("req_")["id"])
        self.end_headers()
        for start in range(0, len(sent), 97):
            self.wfile.write(sent[start : start + 97])

    do_GET = do_POST = do_DELETE = respond

    def make(self, prefix, stored=None, **fields):
        made = {"id": prefix + RAW + os.urandom(18).hex(), **fields}
        self.objects[made["id"]] = made, stored
        return made

    def route(self):
        url = urlsplit(self.path)
        if named := re.search(rf"([a-z]+[_-]{RAW}\w+)/?(\w*)", url.path):
            made, stored = (self.objects.pop if self.command == "DELETE" else self.objects.get)(named[1])
            return made if named[2] in ("", "cancel") else stored
        if self.command == "GET":
            return self.page("file-" if "files" in url.path else "batch_", dict(parse_qsl(url.query)))
        if url.path == "/v1/files":
            form = email.message_from_bytes(f"Content-Type: {self.headers['content-type']}\r\n\r\n".encode() + self.raw)
            return self.make("file-", next(it.get_payload() for it in form.get_payload() if it.get_filename()))
        if url.path == EDITS:
            return {"data": []}
        body = json.loads(self.raw)
        if url.path == "/v1/batches":
            line = json.dumps({"custom_id": "a", "response": {"body": self.response({})}})
            return self.make("batch_", **body, output_file_id=self.make("file-", f"{line}\n{line}")["id"])
        if url.path == "/v1/messages/batches":
            line = json.dumps({"custom_id": "a", "result": {"type": "succeeded", "message": self.message({})}})
            return self.make("batch_", line + "\n", results_url=f"{self.server.url}/{RAW}")
        if url.path == CHAT:
            message = {"role": "assistant", "content": "Hi", "audio": self.make("audio_")}
            return {"id": "chatcmpl-1", "choices": [{"message": message, "finish_reason": "stop"}]}
        return self.message(body) if MESSAGES in url.path else self.response(body)

    def page(self, prefix, query):
        ids = [it for it in self.objects if it.startswith(prefix)][:: 1 if "before_id" in query else -1]
        cursor = next((query[name] for name in ("after", "after_id", "before_id", "page") if name in query), None)
        ids = ids[ids.index(cursor) + 1 :] if cursor else ids
        data = [self.objects[it][0] for it in ids[:3]][:: -1 if "before_id" in query else 1]
        if prefix == "file-" and "x-api-key" in self.headers:
            return {"data": data, "next_page": ids[2] if ids[3:] else None}
        return {"data": data, "has_more": bool(ids[3:])}

    def response(self, body):
        ids = {"container_id": self.make("cntr_")["id"], "file_id": self.make("cfile_")["id"]}
        text = {"type": "output_text", "text": "Hi", "annotations": [{"type": "container_file_citation", **ids}]}
        reasoning = self.make("rs_", type="reasoning", summary=[], encrypted_content="thoughts")
        output = [reasoning, self.make("msg_", type="message", role="assistant", content=[text])]
        items = {"data": output, "first_id": output[0]["id"], "last_id": output[1]["id"], "has_more": False}
        previous = body.get("previous_response_id")
        made = self.make("resp_", items, status="completed", output=output, previous_response_id=previous)
        delta = {"item_id": output[1]["id"], "delta": "Hi"}
        events = {"response.output_text.delta": delta, "response.completed": {"response": made}}
        return stream(events) if body.get("stream") else made

    def message(self, body):
        file = self.make("file_", "generated")["id"]
        result = {"type": "code_execution_result", "content": [{"type": "code_execution_output", "file_id": file}]}
        block = {"type": "code_execution_tool_result", "tool_use_id": "a", "content": result}
        end = {"container": self.make("container_"), "stop_reason": "end_turn"}
        made = self.make("msg_", type="message", role="assistant", content=[], usage={"output_tokens": 1})
        events = {
            "message_start": {"message": made},
            "content_block_start": {"index": 0, "content_block": block},
            "message_delta": {"delta": end, "usage": made["usage"]},
            "message_stop": {},
        }
        return stream(events) if body.get("stream") else {**made, **end, "content": [block]}


def stream(events):
    return "".join(f"event: {name}\ndata: {json.dumps({'type': name, **it})}\n\n" for name, it in events.items())


def turn(part):
    return [{"role": "user", "content": [part]}]


def document(file):
    return turn({"type": "document", "source": {"type": "file", "file_id": file}})


def lines(*bodies):
    return "".join(json.dumps({"custom_id": "a", "url": RESPONSES, "body": it}) + "\r\n" for it in bodies).encode()


# The kind of object, the endpoint, and a body with `ID` at the place.
OWNED = [
    ("response", RESPONSES, {"previous_response_id": "ID"}),
    ("response", RESPONSES + "/compact", {"previous_response_id": "ID"}),
    ("item", RESPONSES, {"input": [{"type": "item_reference", "id": "ID"}]}),
    ("item", RESPONSES, {"input": [{"id": "ID"}]}),
    ("item", RESPONSES, {"input": [{"type": "mcp_approval_response", "approval_request_id": "ID"}]}),
    ("container", RESPONSES, {"tools": [{"type": "code_interpreter", "container": "ID"}]}),
    ("container", RESPONSES, {"tools": [{"type": "shell", "environment": {"container_id": "ID"}}]}),
    ("file", RESPONSES, {"tools": [{"type": "code_interpreter", "container": {"file_ids": ["ID"]}}]}),
    ("file", RESPONSES, {"input": turn({"type": "input_file", "file_id": "ID"})}),
    ("file", CHAT, {"messages": turn({"type": "file", "file": {"file_id": "ID"}})}),
    ("file", EDITS, {"images": [{"file_id": "ID"}]}),
    ("file", "/v1/batches", {"input_file_id": "ID"}),
    ("edit", EDITS, {"previous_request_id": "ID"}),
    ("audio", CHAT, {"messages": [{"role": "assistant", "audio": {"id": "ID"}}]}),
    ("thread", MESSAGES, said(thread={"type": "continue", "previous_message_id": "ID"})),
    ("sandbox", MESSAGES, said(container="ID")),
    ("sandbox", MESSAGES, said(container={"id": "ID"})),
    ("generated", MESSAGES, {"messages": document("ID")}),
    ("generated", MESSAGES + "/count_tokens", {"messages": document("ID")}),
    ("generated", MESSAGES + "/batches", {"requests": [{"params": {"messages": document("ID")}}]}),
]
EXTERNAL = [
    (RESPONSES, {"conversation": "ID"}),
    (RESPONSES, {"conversation": {"id": "ID"}}),
    (RESPONSES, {"prompt": {"id": "ID"}}),
    (RESPONSES, {"tools": [{"type": "file_search", "vector_store_ids": ["ID"]}]}),
    (RESPONSES, {"tools": [{"type": "mcp", "tunnel_id": "ID"}]}),
    ("/v1/audio/speech", {"voice": {"id": "ID"}}),
    (MESSAGES, said(container={"skills": [{"type": "custom", "skill_id": "ID"}]})),
    (GEMINI, {"cachedContent": "ID"}),
    (GEMINI, {"contents": [{"parts": [{"fileData": {"fileUri": "files/ID"}}]}]}),
    (GEMINI, {"tools": [{"fileSearch": {"fileSearchStoreNames": ["ID"]}}]}),
]
# Members of the SDKs' requests that give access to nothing that is stored.
HARMLESS = """buffer_id call_id caller_id comparison_response_id connector_id continuation_id download_id segment_id
stream_id tab_id tool_call_id tool_id tool_use_id user_id video_id"""


class Base(Case):
    def setUp(self):
        self.mock = mock = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        mock.objects, mock.seen, mock.down, mock.url = {}, [], "", f"http://127.0.0.1:{mock.server_port}"
        threading.Thread(target=mock.serve_forever, daemon=True).start()
        self.addCleanup(mock.server_close)
        self.addCleanup(mock.shutdown)
        self.keys = {"ann": {"team": "hr"}, "bob": {"team": "hr"}, "eve": {"team": "web"}, "solo": {}}
        self.keys["small"] = {"team": "hr", "models": ["m"]}
        self.gpt, self.claude = self.openai().copy(api_key="ann"), self.anthropic().copy(api_key="ann")

    def configure(self, tokens, service=None, **options):
        """Accounts `a` and `b` are at OpenAI, `x` and `y` at Anthropic."""
        providers = {it: "openai" if it < "x" else "anthropic" for it in tokens.split()}
        targets = [{"provider": name, "baseUrl": self.mock.url, "token": it} for it, name in providers.items()]
        keys = [{"name": it, "sha256": hashlib.sha256(it.encode()).hexdigest(), **self.keys[it]} for it in self.keys]
        middlewares = {"prefix": {"stripPrefix": {"prefixes": ["/ai"]}}}
        middlewares |= {"keys": {"plugin": {"api-key": {"keys": keys}}}} if keys else {}
        middlewares |= {"alias": {"replacePathRegex": {"regex": "^/alias/.*", "replacement": CHAT}}}
        router = {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "service": "s", "middlewares": list(middlewares)}
        service = service or ai(*targets, retries=0, cooldown="0s", **options)
        answer = self.put({"routers": {"all": router}, "services": {"s": service}, "middlewares": middlewares})
        self.assertLess(answer.status, 300, answer.raw)

    def send(self, key, path, body=None, named="ID", method=None):
        """The status, and the accounts that were reached, through the last peer."""
        self.mock.seen.clear()
        sent = body and json.dumps({"model": "m", **body}).replace("ID", named).encode()
        self.last = call(self.peers[-1].web, method or ("POST" if body else "GET"), path, sent, {"X-Api-Key": key})
        return self.last.status, "".join(account for account, _ in self.mock.seen)

    def upload(self, key="ann", content=b"payroll", purpose="user_data"):
        return self.gpt.copy(api_key=key).files.create(file=("a", content), purpose=purpose).id

    def batch(self, file, key="ann"):
        client = self.gpt.copy(api_key=key)
        return client.batches.create(input_file_id=file, endpoint=RESPONSES, completion_window="24h")

    def restart(self):
        for peer in self.peers:
            peer.kill()
        self.start(*self.peers)


@needs("time to load the SDKs")
class Cluster(Base):
    PEERS = 3

    def test_each_place_checks_the_owner_and_keeps_the_account(self):
        self.configure("x")
        with self.claude.messages.stream(**said(max_tokens=9), extra_body={"thread": {"type": "create"}}) as events:
            message = events.get_final_message()
        ids = {"thread": message.id, "sandbox": message.container.id}
        ids["generated"] = message.content[0].content.content[0].file_id
        self.configure("a")
        delta, last = self.gpt.responses.create(model="m", input="Hi", stream=True)
        self.assertEqual(self.gpt.responses.retrieve(last.response.id), last.response)
        ids |= {"response": last.response.id, "item": delta.item_id, "file": self.upload()}
        ids["container"] = last.response.output[1].content[0].annotations[0].container_id
        ids["audio"] = self.gpt.chat.completions.create(**said(modalities=["audio"])).choices[0].message.audio.id
        form = {"model": "m", "prompt": "Red", "image": b"picture"}
        ids["edit"] = self.gpt.images.with_raw_response.edit(**form).headers["x-request-id"]
        self.assertTrue(all(RAW not in it and len(it) <= 128 for it in ids.values()), ids)
        self.configure("b y x a", strictIds=True)
        for kind, path, body in OWNED:
            with self.subTest(path=path, body=body):
                home, self.mock.down = "x" if MESSAGES in path else "a", ""
                sent = [self.send(key, path, body, ids[kind]) for key in ("eve", "solo", "ann", "bob")]
                self.assertEqual(sent, [(404, ""), (404, ""), (200, home), (200, home)])
                self.assertTrue(MESSAGES in path or RAW.encode() not in self.last.raw, self.last.raw)
                self.mock.down = home
                self.assertEqual(self.send("ann", path, body, ids[kind])[1], home)
        form["extra_body"] = {"mask": {"file_id": ids["file"]}}
        self.gpt.images.edit(**form)
        self.assertRaises(openai.NotFoundError, self.gpt.copy(api_key="eve").images.edit, **form)
        batch, response, file = self.batch(ids["file"]).id, f"{RESPONSES}/{ids['response']}", f"/v1/files/{ids['file']}"
        reads = [response, f"{response}/input_items?after={ids['item']}", file, f"{file}/content", f"/batches/{batch}"]
        for method, paths in {"GET": reads, "POST": [f"/batches/{batch}/cancel"], "DELETE": [response, file]}.items():
            for path in paths:
                self.assertEqual([self.send(it, path, method=method) for it in ("eve", "bob")], [(404, ""), (200, "a")])
                self.assertNotIn(RAW.encode(), self.last.raw)
        self.assertEqual(self.send("ann", file), (404, "a"))
        self.assertIn(ids["file"], self.last.json["error"]["message"])

    def test_ids_and_lists_outlast_a_restart_and_changes_of_targets_and_keys(self):
        self.configure("a b", strictIds=True)
        file = self.upload()
        self.restart()
        self.keys |= {"ann": {"team": "web"}, "new": {"team": "hr"}}
        self.configure("b a2", strictIds=True)
        sent = [self.send(key, f"/v1/files/{file}") for key in ("ann", "new", "eve")]
        self.assertEqual(sent, [(200, "a"), (200, "a"), (404, "")])
        self.send("new", "/v1/files")
        self.assertEqual(self.last.json["data"], [{"id": file}])
        self.configure("b")
        self.assertEqual(self.send("ann", f"/v1/files/{file}"), (404, ""))


@needs(stage="release", given="PONTOON_TEST_OLDER")
class Mixed(Base):
    PEERS = 3

    @classmethod
    def setUpClass(cls):
        with patch("kit.harness.PROGRAM", os.environ["PONTOON_TEST_OLDER"]):
            super().setUpClass()

    def test_ids_work_at_every_peer_during_and_after_a_rolling_upgrade(self):
        self.configure("a b")
        made = []
        for peer in self.peers:
            made.append((self.upload(), self.gpt.responses.create(model="m", input="Hi").id))
            peer.kill()
            self.start(peer)
            self.gpt.base_url = f"http://{self.peers[0].web}/v1"
            if peer is self.peers[-1]:
                eventually(lambda: RAW not in self.upload())
            for file, response in made:
                self.assertEqual(self.send("ann", f"/v1/files/{file}"), (200, "a"))
                self.assertEqual(self.send("ann", RESPONSES, {"previous_response_id": response}), (200, "a"))
                self.assertEqual(self.gpt.responses.retrieve(response).id, response)


@needs("time to load the SDKs")
class Alone(Base):
    def test_ids_outlast_a_restart_with_another_token(self):
        self.configure("a-first-token")
        path = f"/v1/files/{self.upload()}"
        self.restart()
        self.configure("a2")
        self.assertEqual([self.send(key, path)[0] for key in ("bob", "ann", "eve")], [200, 200, 404])
        self.configure("a2", strictIds=True)
        self.assertEqual(self.send("ann", path), (404, ""))
        self.configure("a2", strictIds=True, idSecrets=["the-new-secret", "a-first-token"])
        self.assertEqual(self.send("bob", path), (200, "a"))

    def test_a_key_pages_through_its_own_objects_in_all_accounts(self):
        made, requests = [], [{"custom_id": "a", "params": said()}]
        for tokens in ("a x", "b y"):
            self.configure(tokens)
            for key in ("ann", "eve", "eve", "eve", "bob", "ann"):
                claude, file = self.claude.copy(api_key=key), self.upload(key)
                batch, other = self.batch(file, key), claude.messages.batches.create(requests=requests)
                ids = batch.output_file_id, file, batch.id, claude.files.upload(file=("a", b"pay")).id, other.id
                made = made if key == "eve" else [ids, *made]
        self.configure("b y a x")
        self.assertEqual([it.id for it in self.gpt.files.list(limit=5)], [it for ids in made for it in ids[:2]])
        for place, resource in enumerate((self.gpt.batches, self.claude.files, self.claude.messages.batches), 2):
            listed = list(resource.list(limit=2))
            self.assertEqual([it.id for it in listed], [ids[place] for ids in made])
            self.assertNotIn(RAW, str(listed))
        backward = self.claude.messages.batches.list(limit=1, before_id=made[-1][4])
        self.assertEqual([it.id for it in backward], [ids[4] for ids in made[-2::-1]])
        self.assertEqual([it.id for it in self.claude.files.list(ids=[made[4][3]])], [made[4][3]])
        self.configure("b a", allowListing=True)
        self.assertEqual(self.gpt.copy(api_key="solo").files.list().data, [])

    def test_the_requests_and_results_of_a_batch_have_the_same_owner(self):
        self.configure("a")
        content = lines({"model": "m", "input": turn({"type": "input_file", "file_id": self.upload()})})
        self.configure("b a x")
        self.assertRaises(openai.NotFoundError, self.upload, "eve", content, "batch")
        batch = self.batch(self.upload("ann", content, "batch"))
        self.assertNotIn(RAW, self.gpt.files.content(batch.input_file_id).text)
        _, line = self.gpt.files.content(batch.output_file_id).text.splitlines()
        path = f"{RESPONSES}/{json.loads(line)['response']['body']['id']}"
        self.assertEqual([self.send(key, path) for key in ("ann", "eve")], [(200, "a"), (404, "")])
        batches = self.claude.copy(base_url=f"http://{self.peers[0].web}/ai").messages.batches
        batch = batches.create(requests=[{"custom_id": "a", "params": said()}])
        self.assertEqual(batch.results_url, f"http://{self.peers[0].web}/ai/v1/messages/batches/{batch.id}/results")
        (result,) = batches.results(batch.id)
        self.assertNotIn(RAW, str(result))
        file = result.result.message.content[0].content.content[0].file_id
        self.assertEqual(self.claude.files.download(file).read(), b"generated")
        self.assertEqual(self.send("eve", urlsplit(batch.results_url).path), (404, ""))

    def test_a_list_of_models_holds_inside_batches(self):
        self.configure("a x")
        self.batch(self.upload("small", lines(said()), "batch"), "small")
        create = self.claude.copy(api_key="small").messages.batches.create
        create(requests=[{"params": said()}])
        for body in (said(model="large"), said(tools=[{"type": "advisor_20260301", "model": "large"}])):
            content, requests = lines(said(), body), [{"params": said()}, {"params": body}]
            self.assertRaisesRegex(openai.PermissionDeniedError, "request 2", self.upload, "small", content, "batch")
            self.assertRaises(openai.PermissionDeniedError, self.batch, self.upload("ann", content, "batch"), "small")
            self.assertRaises(anthropic.PermissionDeniedError, create, requests=requests)
        self.assertEqual(self.send("small", "/alias/files", said(model="large")), (403, ""))
        self.configure("", plain(self.mock))
        self.assertRaises(openai.PermissionDeniedError, self.upload, "small")

    def test_a_conversation_that_is_sent_in_full_prefers_its_account_and_can_fall_back(self):
        self.keys = {}
        self.configure("a b")
        self.send("", RESPONSES, {"input": "Hi"})
        body = {"input": self.last.json["output"]}
        del body["input"][1]["content"][0]["annotations"]
        self.configure("b a")
        self.assertEqual(self.send("", RESPONSES, body), (200, "a"))
        self.assertIn('"thoughts"', self.mock.seen[-1][1])
        self.mock.down = "a"
        self.assertEqual(self.send("", RESPONSES, body), (200, "ab"))
        self.assertNotIn("thoughts", self.mock.seen[-1][1])

    def test_raw_ids_work_unless_the_service_is_strict(self):
        keys, self.keys = self.keys, {}
        self.configure("a")
        file, self.keys = self.upload(), keys
        self.configure("b a")
        self.assertEqual((self.send("eve", f"/v1/files/{file}"), self.last.json["id"]), ((200, "ba"), file))
        self.configure("a x", strictIds=True)
        for *_, path, body in (*OWNED, *EXTERNAL, (f"/v1/files/{file}", None)):
            self.assertEqual(self.send("ann", path, body, file), (403, ""), body)
        self.assertRaises(openai.PermissionDeniedError, self.upload, "ann", lines({"conversation": "c"}), "batch")
        self.assertEqual(self.send("ann", RESPONSES, {"input": [{"type": "reasoning", "id": file}]}), (200, "a"))
        self.assertNotIn(file, self.mock.seen[0][1])
        self.configure("a", strictIds=True, sharedIds=["file-*"])
        self.assertEqual([self.send("eve", f"/v1/files/{file}", method=it)[0] for it in ("GET", "DELETE")], [200, 403])

    def test_the_sdks_have_no_other_way_to_name_an_object(self):
        def found(pattern, sdk, *globs):
            files = [file for glob in globs for file in Path(sdk.__file__).parent.glob(glob)]
            return {name for file in files for name in re.findall(pattern, file.read_text())}

        member = r"\n    (\w+_ids?):"
        members = found(member, openai, "types/responses/*param*.py", "types/chat/*param*.py", "types/image*param*.py")
        members |= found(member, anthropic, "types/*_param.py", "types/beta/beta_*block_param.py")
        tested = re.findall(r"\w+", str(OWNED + EXTERNAL))
        self.assertEqual(members - {*tested, *HARMLESS.split()}, set())
        self.configure("a x", strictIds=True)
        for sdk in (openai, anthropic):
            paths = found(r'"(/[\w/]+/\{\w+\}[\w/{}]*)', sdk, "resources/**/*.py")
            self.assertGreater(len(paths), 20)
            for path in paths:
                for method in ("GET", "POST", "DELETE"):
                    self.assertEqual(self.send("ann", re.sub(r"\{\w+\}", "resp_1", path), method=method)[1], "", path)


if __name__ == "__main__":
    unittest.main()
