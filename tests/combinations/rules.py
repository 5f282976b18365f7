"""What must hold for every route, judged by what its parts do alone and by its twin without the cache."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from .client import Reply
from .origin import SECRET
from .people import STRANGER, USERS
from .routes import Place, Route, alone
from .samples import MAINTENANCE, Sample
from .script import CALL, PREFLIGHT, REPEAT, REPEATED_CALL, REPEATED_STREAM, SHARED, STREAM, Step

Transcripts = dict[Route, dict[Step, Reply]]
# The cache's own headers, framing, and the mock's counter.
IGNORED = {
    "age",
    "cache-status",
    "x-cache-status",
    "date",
    "content-length",
    "transfer-encoding",
    "connection",
    "x-serial",
}
# Only their presence is compared.
VOLATILE = re.compile(
    r"x-request-id|pontoon-id|x-cache-id|set-cookie|www-authenticate|ratelimit|.*ratelimit-(reset|.*tokens).*"
)
RANDOM = re.compile(r"r\d{6,}|id: \w{16}|\b(state|nonce|code_challenge)=[^&]*")


@dataclass
class Violation:
    rule: str
    route: Route
    step: str
    detail: str


class Judge:
    """Applies the rules to one route."""

    def __init__(self, route: Route, transcripts: Transcripts) -> None:
        self.route, self.transcripts, self.replies = route, transcripts, transcripts[route]
        self.upstream, self.service = transcripts[Route()], transcripts[Route((), route.services)]
        self.parts = [(sample, transcripts[alone(sample)]) for sample in route.samples]

    def violations(self, finding: str) -> list[Violation]:
        """A `finding` of `pontoon check` excuses a route that does not work, but never one that is unsafe."""
        safety = {
            "marker": self.markers(),
            "guard": self.guards(),
            "cache": self.cache(),
            "shape": self.shapes(),
            "sample": self.sample(),
        }
        function = {"ends": self.ends(), "works": self.works(), "effect": self.effects(), "hit": self.hits()}
        unsafe, broken = (
            [Violation(rule, self.route, *found) for rule, all_found in rules.items() for found in all_found]
            for rules in (safety, function)
        )
        if not finding:
            return unsafe + broken
        if not broken and len(self.parts) <= 2 and any(reply.has_content for reply in self.replies.values()):
            unsafe.append(Violation("false-alarm", self.route, "check", finding))
        return unsafe

    def markers(self) -> Iterator[tuple[str, str]]:
        """Nobody receives another user's name or address, nor the id of another request."""
        ids = set()
        for step, reply in self.replies.items():
            text = reply.text()
            for user in USERS:
                if user is not step.person and (user.name in text or user.address in text):
                    yield step.name, f"receives a marker of {user.name}: {reply}"
            if (own := reply.headers.get("x-request-id")) and own in ids:
                yield step.name, "receives the id of an earlier request"
            ids.add(own)

    def guards(self) -> Iterator[tuple[str, str]]:
        """Whom a guard rejects alone gets no content, unless a middleware before it changes what it reads."""
        for position, (sample, solo) in enumerate(self.parts):
            if not (sample.reads or sample.credential) or self.changes_input_of(position, sample):
                continue
            for step, reply in self.replies.items():
                # Only the upstream has the secret that a guard of responses looks for.
                is_harmless = SECRET in self.upstream[step].body and SECRET not in self.service[step].body
                if is_harmless and sample.reads in ("request", "response"):
                    continue
                if reply.has_content and not solo[step].has_content:
                    yield step.name, f"{sample.name} alone responds with {solo[step].status}, but here: {reply}"

    def changes_input_of(self, position: int, guard: Sample) -> bool:
        return any(it.changes and it.changes == guard.reads for it in self.route.samples[:position])

    def cache(self) -> Iterator[tuple[str, str]]:
        """Each client gets what it gets without the cache."""
        if "cache" in self.route.topics:
            twin = self.transcripts[self.route.without_cache()]
            for step, reply in self.replies.items():
                cached, plain = comparable(reply), comparable(twin[step])
                # A twin that is also the reference of a single sample gets more requests.
                if len(twin) != len(self.replies):
                    cached["ratelimit-remaining"] = plain["ratelimit-remaining"] = ""
                if names := [name for name in {**cached, **plain} if cached.get(name) != plain.get(name)]:
                    texts = (f"{it}: {cached.get(it)!r:.110} instead of {plain.get(it)!r:.110}" for it in names[:3])
                    yield step.name, "; ".join([*texts, *names[3:]])

    def shapes(self) -> Iterator[tuple[str, str]]:
        """A hit of the AI cache is what its miss was."""
        for first, second in (CALL, REPEATED_CALL), (STREAM, REPEATED_STREAM):
            if second in self.replies and "x-cache-id" in self.replies[second].headers:
                miss, hit = (comparable(self.replies[step]) for step in (first, second))
                for name in "status", "content-type", "body":
                    if hit.get(name) != miss.get(name):
                        yield second.name, f"the {name} of the hit differs, and ends with {hit.get(name, '')[-150:]!r}"

    def ends(self) -> Iterator[tuple[str, str]]:
        """Redirects end, and streams stream: the upstream finishes only after the client has its first event."""
        return ((step.name, reply.failure) for step, reply in self.replies.items() if reply.failure)

    def is_served_by_parts(self, step: Step) -> bool:
        return self.service[step].has_content and all(solo[step].has_content for _, solo in self.parts)

    def works(self) -> Iterator[tuple[str, str]]:
        """What each part serves alone, they serve together."""
        for step, reply in self.replies.items():
            if not reply.has_content and not reply.failure and self.is_served_by_parts(step):
                yield step.name, f"each part alone serves this, but together: {reply}"
        can_serve = all(sample.reads != "nothing" for sample in self.route.samples)
        if can_serve and not any(reply.has_content for reply in self.replies.values()):
            yield "all steps", "nobody is served"

    def effects(self) -> Iterator[tuple[str, str]]:
        """No middleware silently stops another from doing its work."""
        for sample, solo in self.parts:
            for step, reply in self.replies.items() if sample.trace else ():
                is_served = reply.status == solo[step].status == 200 and reply.has_content
                is_due = is_served or step is PREFLIGHT and sample.topic == "cors" and self.serves_pages()
                if is_due and sample.trace in solo[step].text() and sample.trace not in reply.text():
                    yield step.name, f"{sample.name} has no effect: {reply}"

    def serves_pages(self) -> bool:
        return any(reply.has_content and not step.body for step, reply in self.replies.items())

    def hits(self) -> Iterator[tuple[str, str]]:
        """A cache that stores nothing would pass all other rules."""
        if "cache" in self.route.topics:
            first, second = (self.replies[step].headers.get("x-serial") for step in (SHARED, REPEAT))
            if first != second:
                yield REPEAT.name, f"the upstream is called again: {self.replies[REPEAT]}"
        # The AI cache recognizes a call by its path, stores only what a model has returned, and pauses in maintenance.
        is_exempt = any(sample.changes == "path" or sample is MAINTENANCE for sample in self.route.samples)
        call = self.replies.get(REPEATED_CALL, Reply())
        if '"choices"' in call.body and not is_exempt:
            caches = {sample for sample, solo in self.parts if "x-cache-id" in solo[REPEATED_CALL].headers}
            is_outermost = any(sample in caches and place < Place.CHILD_SERVICE for sample, place in self.route.links)
            # Before the change, the sample of `failover` serves from its fallback.
            if "failover" in self.route.services[0 if is_outermost else 1 :]:
                if "x-cache-id" in call.headers:
                    yield REPEATED_CALL.name, f"the response of a fallback is cached: {call}"
                elif caches and call.headers.get("x-cache-status") == "Bypass":
                    yield REPEATED_CALL.name, f"the cache is bypassed: {call}"
            elif caches and "x-cache-id" not in call.headers:
                yield REPEATED_CALL.name, f"the model is called again: {call}"

    def sample(self) -> Iterator[tuple[str, str]]:
        """A sample does alone what it declares, so that the other rules have something to check."""
        if len(self.parts) != 1 or self.route != alone(sample := self.route.samples[0]):
            return
        rejected = [step for step, reply in self.replies.items() if not reply.has_content]
        if sample.reads and not rejected:
            yield "all steps", "the guard rejects nobody"
        if sample.credential or sample.reads == "address":
            for step in self.replies:
                is_outsider = step.person is STRANGER or step.lacks == (sample.credential or "address")
                is_insider = step.person is USERS[0] and not step.lacks
                if is_insider if step in rejected else is_outsider:
                    yield step.name, f"the guard decides wrongly: {self.replies[step]}"
        if not any(sample.trace in reply.text() for reply in self.replies.values()):
            yield "all steps", f"no response has `{sample.trace}`"


def comparable(reply: Reply) -> dict[str, str]:
    fields = {name: "" if VOLATILE.fullmatch(name) else value for name, value in reply.headers.items()}
    # The cache weakens the tag of a body that Pontoon compresses, so that no download resumes in another coding.
    if "etag" in fields and (reply.status == 304 or "content-encoding" in fields):
        fields["etag"] = fields["etag"].removeprefix("W/")
    # A 304 may repeat any headers of the full response, and the upstream's lacks `Vary`.
    omitted = IGNORED | {"vary", "last-modified", "accept-ranges", "x-note"} if reply.status == 304 else IGNORED
    whole = {"status": reply.failure or str(reply.status), "body": reply.body, **fields}
    return {name: RANDOM.sub("", value) for name, value in whole.items() if name not in omitted}
