"""tests/deploy.toml lists every file of deploy/, and only tests that exist."""

import re
import unittest
from pathlib import Path

import tomllib

from . import drills, python
from .model import ROOT, stdout_of

ENTRIES = tomllib.loads((ROOT / "tests/deploy.toml").read_text())["entry"]


def rust_tests():
    for path in (ROOT / "tests/it/real_peers").glob("*.rs"):
        for name in re.findall(r"(?m)^#\[(?:tokio::)?test.*\n(?:#.*\n)*(?:async )?fn (\w+)", path.read_text()):
            yield f"real_peers::{path.stem}::{name}"


class Listing(unittest.TestCase):
    maxDiff = None

    def test_each_file_is_listed_once(self):
        directory = ROOT / "deploy"
        files = [str(path.relative_to(directory)) for path in directory.rglob("*") if not path.is_dir()]
        self.assertEqual(sorted(name for entry in ENTRIES for name in entry["files"]), sorted(files))

    def test_each_entry_names_existing_tests_or_says_that_there_are_none(self):
        known = {*rust_tests(), *(test.name for test in python.tests(Path("pontoon")))}
        known |= {f"drills::{line.split()[0]}" for line in stdout_of(drills.RUN, "--list").splitlines()}
        for entry in ENTRIES:
            self.assertTrue(entry.get("tests") or entry.get("not_run"), entry["files"])
            self.assertEqual(set(entry.get("tests", [])) - known, set(), entry["files"])
