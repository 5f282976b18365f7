"""The version in the paths of Docker's API, with engines of several ages, and with filters in front of them."""

import dataclasses
import re
import unittest

from case import Case
from kit.server import Connection, Json, Request
from kit.sources import Docker, Swarm


class Engine(Docker):
    """It announces `newest`. Paths that do not match `allowed` get `refusal`."""

    def __init__(self, allowed: str = "", refusal: int = 403, oldest: int = 24, newest: int = 45) -> None:
        self.allowed, self.refusal, self.accepted = allowed, refusal, range(oldest, newest + 1)
        self.headers = f"Api-Version: 1.{newest}\r\n"
        self.paths: list[str] = []
        super().__init__()

    def handle(self, request: Request, connection: Connection) -> None:
        self.paths.append(request.path)
        prefix = re.match(r"/v1\.(\d+)(.*)", request.path)
        minor, path = (int(prefix[1]), prefix[2]) if prefix else (self.accepted[-1], request.path)
        if not re.match(self.allowed, request.path):
            connection.respond(self.refusal, "filtered")
        elif minor not in self.accepted:
            connection.respond(400, {"message": "unsupported client version"}, self.headers)
        elif path in ("/_ping", "/version"):
            connection.respond(200, {}, self.headers)
        elif path == "/containers/json":
            connection.respond(200, [it | self.health(it["Id"], minor) for it in self.resources()[path]])
        else:
            super().handle(dataclasses.replace(request, path=path), connection)

    def health(self, site: str, minor: int) -> Json:
        return {"Health": {"Status": "unhealthy"}} if site == "sick" and minor >= 52 else {}

    def prefixes(self) -> set[str]:
        return {path.split("/")[1] for path in self.paths if path != "/_ping"}


class Manager(Engine, Swarm):
    pass


class Versions(Case):
    def serve(self, *engines: Engine, watch: bool = True) -> None:
        for peer in self.peers:
            peer.kill()
        self.add_peer(clustered=False, providers={it.OPTION: {**it.options(), "watch": watch} for it in engines})
        self.start(self.peers[-1])
        for engine in engines:
            self.expect(engine, "one", 200)

    def expect(self, engine: Engine, site: str, status: int) -> None:
        self.until(lambda: self.statuses(engine, site), {status})

    def follow(self, *engines: Engine) -> None:
        self.serve(*engines)
        for engine in engines:
            engine.paths.clear()
            engine.set_sites("two", "three")
            self.expect(engine, "three", 200)
            self.expect(engine, "one", 404)

    def test_each_connection_takes_the_newest_common_version(self) -> None:
        engines = Engine(r"/_ping|/v1\.", newest=60), Manager(r"/_ping|/v1\.", newest=60)
        self.serve(*engines)
        for engine in engines:
            self.assertIn("/v1.52/events", engine.paths)
            engine.headers = "Api-Version: 1.41\r\n"
            engine.restart("new")
        self.until(lambda: all("/v1.41/events" in it.paths for it in engines))
        for engine in engines:
            self.expect(engine, "new", 200)

    def test_a_filter_may_require_a_version(self) -> None:
        for allowed in [r"/_ping|/v1\.", r"/v1\."]:
            engines = Engine(allowed), Manager(allowed)
            self.follow(*engines)
            # Not even the inspection of the removed container is repeated.
            self.assertEqual([it.prefixes() for it in engines], [{"v1.45"}] * 2)
            self.serve(Engine(allowed), Manager(allowed), watch=False)

    def test_a_refused_version_is_dropped(self) -> None:
        for engines in [
            (Engine("/[^v]"), Manager("/[^v]", 404)),
            (Engine("/[^v]|.*/events", 404), Manager("/[^v]", 503)),
            (Engine(oldest=55, newest=60), Manager("/[^v_]")),
        ]:
            self.follow(*engines)
            self.assertEqual([path for it in engines for path in it.paths if path.startswith("/v1.")], [])

    def test_podman_is_asked_for_lists_with_health(self) -> None:
        engine = Engine(r"/_ping|/v1\.", newest=99)
        engine.headers = "Api-Version: 1.44\r\nLibpod-Api-Version: 6.0.0\r\n"
        engine.set_sites("one", "sick")
        self.serve(engine)
        self.assertEqual(self.statuses(engine, "sick"), {404})


if __name__ == "__main__":
    unittest.main()
