"""Which tests of the previous release run for a change, and which may fail."""

import shutil
import tempfile
import unittest
from pathlib import Path

from .model import SetupError
from .previous import files_of, outdated, stage_for

FILES = {
    "suite.py": "from support import start",
    "suite.txt": "",
    "support.py": "import harness\nopen('cases.json')",
    "harness.py": "import support",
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

    def test_a_wrong_result_must_be_in_the_upgrade_notes(self):
        entry, notes = "[[outdated]]\ntests = ['a']\n", "- Sessions\n  stay."
        for reason in ["internal_detail = 'x'", "wrong_result = 'x'\ncorrection = 'Sessions stay'"]:
            self.assertEqual(outdated(entry + reason, notes), {"a"})
        for reason in ["", "wrong_result = 'x'", "wrong_result = 'x'\ncorrection = 'Sessions move'"]:
            self.assertRaises(SetupError, outdated, entry + reason, notes)
