"""MCP through three peers."""
import json, unittest

import jwt
from harness import Case, call, plain
from provider import Provider

SECRET = "s" * 32
message = lambda method, **params: {"jsonrpc": "2.0", "id": 7, "method": method, "params": params}
POLICIES = [
    {"match": "Equals(`mcp.method`, `tools/list`)", "action": "allow"},
    {"match": "Prefix(`mcp.params.arguments.path`, `/etc`)", "action": "deny", "reason": "not there"},
    {"match": "Equals(`mcp.params.name`, `pay`) && Lte(`mcp.params.arguments.amount`, `${jwt.most}`)", "action": "allow"},
    {"match": "Contains(`jwt.tools`, `${mcp.params.name}`)", "action": "allow"},
]


def server(name):
    def reply(seen):
        result = {"jsonrpc": "2.0", "id": 7, "result": {"server": name, "tools": [{"name": tool} for tool in ("read", "pay", "wipe")]}}
        if "events" in seen.path:
            return {"Content-Type": "text/event-stream"}, f"id: 1\r\nevent: message\r\ndata: {json.dumps(result)}\r\n\r\n".encode()
        return {"Mcp-Session-Id": seen.headers["mcp-session-id"] or f"{name}~session"}, result
    return Provider(reply=reply)


class Tools(Case):
    PEERS, STARTUP = 3, {"hub": {"mcpgateway": {"maxRequestBodySize": 5000}}}

    def test_a_session_stays_on_its_server_through_any_peer(self):
        servers = {name: server(name) for name in "abc"}
        self.serve(plain(*servers.values()), {"mcp": {}})
        sessions = {(one := self.ask(message("initialize"), "/mcp")).json["result"]["server"]: one.headers["mcp-session-id"] for _ in range(12)}
        self.assertEqual(len(sessions), 3)
        self.serve(plain(server("new"), *servers.values()), {"mcp": {}})
        for name, session in sessions.items():
            for peer in self.peers:
                for method, body in [("POST", message("ping")), ("GET", None), ("DELETE", None)]:
                    answer = call(peer.web, method, "/mcp", body, {"Mcp-Session-Id": session})
                    self.assertEqual((answer.json["result"]["server"], answer.headers["mcp-session-id"]), (name, session))
                    self.assertEqual(servers[name].last.headers["mcp-session-id"], f"{name}~session")

    def test_policies_decide_calls_and_lists(self):
        self.serve(plain(server("a")), {"jwt": {"signingSecret": SECRET}}, {"mcp": {"policies": POLICIES}})
        key, use = jwt.encode({"tools": ["read"], "most": 50}, SECRET), lambda name, **given: message("tools/call", name=name, arguments=given)
        for body, status in [
            (message("initialize"), 200), (use("read"), 200), (use("pay", amount=50), 200), ({"jsonrpc": "2.0", "id": 1, "result": {}}, 200),
            (use("pay", amount=51), 403), (use("pay"), 403), (use("wipe"), 403), (use("read", path="/etc/x"), 403), ([use("read"), use("wipe")], 403),
            (use("pay", amount=1, Amount=99), 400), ({"Method": "tools/call"}, 400), (b'{"method":"tools/call","method":"ping"}', 400), (use("read", path="x" * 5000), 413),
        ]:
            self.assertEqual(self.ask(body, "/mcp", key=key).status, status, body)
        names = lambda answer: [tool["name"] for tool in (answer.json or answer.events[0])["result"]["tools"]]
        for path in ("/mcp", "/events"):
            self.assertEqual(names(self.ask(message("tools/list"), path, key=key)), ["read", "pay"])
        lists = {"listPolicies": [{"match": "Prefix(`mcp.params.name`, `w`)", "action": "show"}], "listDefaultAction": "hide"}
        self.serve(plain(server("a")), {"mcp": {"policies": POLICIES[1:2], "defaultAction": "allow", "gracefulErrors": True, **lists}})
        refusal = self.ask(use("read", path="/etc"), "/mcp")
        self.assertEqual((refusal.status, refusal.json["id"], refusal.json["error"]["message"]), (200, 7, "not there"))
        self.assertEqual(names(self.ask(message("tools/list"), "/mcp")), ["wipe"])

    def test_a_client_without_a_token_learns_where_to_get_one(self):
        metadata, path = {"resource": "https://tools.example/mcp", "authorizationServers": ["https://login.example"]}, "/.well-known/oauth-protected-resource/mcp"
        self.serve(plain(behind := server("a")), {"jwt": {"signingSecret": SECRET}}, {"mcp": {"resourceMetadata": metadata}})
        self.assertEqual(self.ask(message("ping"), "/mcp").headers["www-authenticate"], f'Bearer resource_metadata="https://tools.example{path}"')
        self.assertEqual(call(self.peers[1].web, "GET", path).json["authorization_servers"], ["https://login.example"])
        self.assertEqual((self.ask(message("ping"), path).status, behind.requests), (401, []))


unittest.main()
