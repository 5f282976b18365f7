"""Which tests of the previous release run for a change, and which may fail."""

import shutil
import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch

from .model import SetupError, Test
from .previous import MOVES, changed, changes_of, files_of, outdated, stage_for, staged

FILES = {
    "suite.py": "from support import start",
    "suite.txt": "",
    "support.py": "import harness\nopen('cases.json')",
    "harness.py": "import support\nfrom kit import peer",
    "peer.py": "from kit.waits import wait",
    "waits.py": "",
    "cases.json": "[]",
    "unrelated.py": "import harness",
}


class Previous(unittest.TestCase):
    def test_a_suite_runs_when_any_file_that_it_uses_is_edited_or_deleted(self):
        released, current = (Path(self.enterContext(tempfile.TemporaryDirectory())) for _ in range(2))
        for name, text in FILES.items():
            (released / name).write_text(text)
        used = files_of(released / "suite.py", list(released.iterdir()))
        for name in FILES:
            for change in [Path.unlink, lambda path: path.write_text("edited")]:
                shutil.copytree(released, current, dirs_exist_ok=True)
                change(current / name)
                expected = "release" if name == "unrelated.py" else "previous"
                self.assertEqual(stage_for(used, released, current), expected, name)

    def test_moves_imports_and_needs_are_no_changes(self):
        released, current = (Path(self.enterContext(tempfile.TemporaryDirectory())) for _ in range(2))
        self.enterContext(patch.dict(MOVES, {"old/providers/server.py": "kit/server.py", "old/": "it/python/"}))
        before = "import harness\nclass A:\n def test(self): assert 1"
        after = "from kit import harness\n@needs('a')\nclass A:\n @needs('b')\n def test(self): assert 1"
        for source, target in [("edge/a.py", "it/python/edge/a.py"), ("providers/server.py", "kit/server.py")]:
            old, new = released / "old" / source, current / target
            for path, text in [(old, before), (new, after)]:
                path.parent.mkdir(parents=True)
                path.write_text(text)
            self.assertEqual(changed([old], released, current), set())
            for edited in [after.replace("assert 1", "assert 2"), after.replace("needs", "skip")]:
                new.write_text(edited)
                self.assertEqual(changed([old], released, current), {old.name})

    def test_a_changed_launcher_runs_one_test_in_ci_and_drops_none(self):
        tests = [Test("it", "outdated", []), Test("peers", "real", []), Test("it", "a", []), Test("it", "b", [])]
        for changes, in_ci, later in [
            (set(), "", "outdated a b"),
            ({"harness.py"}, "a", "outdated real b"),
            ({"harness.py", "support.py"}, "a", "outdated real b"),
            ({"harness.py", "suite.py"}, "outdated real a b", ""),
        ]:
            expected = dict.fromkeys(in_ci.split(), "previous") | dict.fromkeys(later.split(), "release")
            self.assertEqual({it.name: it.stage for it in staged(tests, changes, {"outdated"})}, expected)

    def test_a_changed_kit_counts_as_the_launcher_but_a_suite_of_the_same_name_does_not(self):
        released, current = (Path(self.enterContext(tempfile.TemporaryDirectory())) for _ in range(2))
        names = ["tests/kit/cluster.py", "tests/it/python/edge/cluster.py"]
        for edited, stages in zip(names, [["previous", "release"], ["previous", "previous"]], strict=True):
            for path in [root / name for root in (released, current) for name in names]:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text("edited" if path == current / edited else "")
            changes = changes_of({released / name for name in names}, released, current)
            tests = staged([Test("it", "a", []), Test("it", "b", [])], changes, set())
            self.assertEqual([test.stage for test in tests], stages)

    def test_a_wrong_result_must_be_in_the_upgrade_notes(self):
        entry, notes = "[[outdated]]\ntests = ['a']\n", "- Sessions\n  stay."
        for reason in ["internal_detail = 'x'", "wrong_result = 'x'\ncorrection = 'Sessions stay'"]:
            self.assertEqual(outdated(entry + reason, notes), {"a"})
        for reason in ["", "wrong_result = 'x'", "wrong_result = 'x'\ncorrection = 'Sessions move'"]:
            self.assertRaises(SetupError, outdated, entry + reason, notes)
