"""Reads the manual: the subjects that need a drill, and the commands of the page on disaster recovery."""

from __future__ import annotations

import re
from functools import partial

from .common import ROOT, require, wait
from .host import Host
from .world import join_commands

RECOVERY = "DISASTER-RECOVERY.md"
# Each table row and each item with a bold lead-in needs a drill.
TABLES = [
    ("CLUSTER.md", "Failure scenarios"),
    ("CLUSTER.md", "Adding and removing peers"),
    ("DISCOVERY.md", "When a source fails"),
    ("TROUBLESHOOTING.md", "No leader, or no quorum"),
]
PAGES = ["CLUSTER.md", "UPGRADING.md", "TROUBLESHOOTING.md", RECOVERY]


def sections(page: str) -> dict[str, str]:
    parts = re.split(r"^##+ (.*)\n", (ROOT / "docs/guides" / page).read_text(), flags=re.MULTILINE)
    return dict(zip(parts[1::2], parts[2::2]))


def code_blocks(page: str, heading: str, language: str) -> list[str]:
    return re.findall(rf"(?s)```{language}\n(.*?)```", sections(page)[heading])


def rows(page: str, heading: str) -> list[str]:
    """The first cells of the section's first table, and its lead-ins."""
    text = sections(page)[heading]
    table = re.findall(r"\|---.*\n((?:\|.*\n)+)", text)[0]
    return [row.split("|")[1].strip() for row in table.splitlines()] + re.findall(r"\n- \*\*(.*?)\*\*", text)


def gaps(covered: list[str]) -> list[str]:
    required = [row for table in TABLES for row in rows(*table)]
    required += [heading for heading, text in sections(RECOVERY).items() if "```console" in text]
    known = {*required, *(heading for page in PAGES for heading in sections(page))}
    return [f"no drill covers: {subject}" for subject in required if not subject.startswith(tuple(covered))] + [
        f"a drill covers `{prefix}`, which must begin exactly one row or heading of the manual"
        for prefix in sorted(set(covered))
        if sum(subject.startswith(prefix) for subject in known) != 1
    ]


def follow(heading: str, cast: dict[str, Host], block: int = 0, **placeholders: str) -> str:
    """Runs a block of commands with no token in the environment. `cast` has a machine for each prompt."""
    text = code_blocks(RECOVERY, heading, "console")[block]
    commands = re.findall(r"^(edge-\d)# (.*)", text, re.MULTILINE)
    require(commands, f"no commands under `{heading}`")
    output = ""
    for prompt, line in commands:
        host = cast[prompt]
        command = re.sub(r"10\.0\.0\.(\d)", lambda address: cast[f"edge-{address[1]}"].private, line)
        command = re.sub(r"\b[A-Z]+\b", lambda word: placeholders.get(word[0], word[0]), command)
        if "pontoon join TOKEN" in command:
            command = command.replace("pontoon join TOKEN", join_commands(output)[-1])
        if command == "pontoon cluster status":
            # An operator repeats this one until the peer has arrived.
            wait(f"`{command}` succeeds on {host.name}", partial(host.succeeds, command))
        if unit := re.fullmatch(r"systemctl (stop|start|restart) pontoon", command):
            host.systemctl(unit[1])
        else:
            output += host.run(f"unset PONTOON_TOKEN; {command}")
    return output
