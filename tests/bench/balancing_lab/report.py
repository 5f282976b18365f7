"""Summarizes results, and formats them as Markdown."""

import math
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from .client import LOGGED_OUT
from .proxies import Site
from .trial import Candidate, Result

DELAY_SECONDS = 0.2


class Summary(NamedTuple):
    """Totals of all rounds. The smaller one is better."""

    lost_logins: int
    failed: int
    p99_ms: int
    reached: int
    delayed: int

    def losses(self) -> tuple[int, int]:
        return self.lost_logins, self.failed

    def quiet_cell(self) -> str:
        return f"{self.lost_logins:,} / {self.failed:,} / {self.delayed:,}"

    def busy_cell(self) -> str:
        return f"{self.failed:,} / {self.p99_ms:,} / {self.reached:,}"


class Row(NamedTuple):
    scenario: str
    settings: str
    by_proxy: dict[str, Summary]


def errors(result: Result) -> Counter[str]:
    """A POST that was delivered twice has failed, whatever its client saw."""
    found: Counter[str] = Counter()
    for outcome in result.outcomes:
        if outcome.request.method == "POST" and result.received[outcome.request.path] > 1:
            found["POST repeated"] += 1
        elif outcome.error:
            found[f"{outcome.request.method} {outcome.error}"] += 1
    return found


def summarize(rounds: list[Result]) -> Summary:
    outcomes = [outcome for result in rounds for outcome in result.outcomes]
    latencies = sorted(outcome.latency_seconds for outcome in outcomes)
    return Summary(
        lost_logins=sum(outcome.error == LOGGED_OUT for outcome in outcomes),
        delayed=sum(outcome.latency_seconds - outcome.send_delay_seconds > DELAY_SECONDS for outcome in outcomes),
        failed=sum(errors(result).total() for result in rounds),
        p99_ms=round(1000 * latencies[math.ceil(0.99 * len(latencies)) - 1]),
        reached=sum(result.received.total() for result in rounds),
    )


def rows(scenario: str, site: Site, results: dict[Candidate, list[Result]]) -> list[Row]:
    """The best settings of a proxy can be its defaults."""
    defaults: dict[str, Summary] = {}
    best: dict[str, Summary] = {}
    for candidate, rounds in results.items():
        title, summary = candidate.proxy.title, summarize(rounds)
        best[title] = min(summary, best.get(title, summary))
        if candidate.strategy is None:
            defaults[title] = summary
    is_tuned = any(candidate.strategy for candidate in results)
    return [Row(scenario, str(site), defaults)] + ([Row(scenario, "best", best)] if is_tuned else [])


def table(all_rows: list[Row], cell: Callable[[Summary], str]) -> str:
    titles = list(all_rows[0].by_proxy)
    lines = [f"| scenario | settings | {' | '.join(titles)} |", "|---|---|" + "---:|" * len(titles)]
    for row in all_rows:
        fewest = min(row.by_proxy.values()).losses()
        cells = [f"**{cell(each)}**" if each.losses() == fewest else cell(each) for each in row.by_proxy.values()]
        lines.append(f"| {row.scenario} | {row.settings} | {' | '.join(cells)} |")
    return "\n".join(lines)


def shortfalls(all_rows: list[Row]) -> list[str]:
    """Describes the rows in which another proxy lost fewer logins or requests than Pontoon."""
    lines = []
    for row in all_rows:
        if not (own := row.by_proxy.get("Pontoon")):
            continue
        for index, what in enumerate(["logins", "requests"]):
            lost = own.losses()[index]
            counts = {title: summary.losses()[index] for title, summary in row.by_proxy.items()}
            if fewer := ", ".join(f"{title}: {count}" for title, count in counts.items() if count < lost):
                lines.append(f"{row.scenario}, {row.settings}: Pontoon lost {lost} {what} ({fewer})")
    return lines
