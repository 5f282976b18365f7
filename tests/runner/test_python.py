"""How the runner reads what a test needs, and which tests share a process."""

import tempfile
import unittest
from pathlib import Path

from .model import Selection, SetupError, by_process
from .python import methods, script_tests

SUITE = """
@needs("pebble")
class Real:
    def test_a(self): ...
    @needs(%s)
    def test_b(self): ...
class Mocked:
    def test_c(self): ...
"""


class Declarations(unittest.TestCase):
    def stages(self, arguments):
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "suite.py")
        path.write_text(SUITE % arguments)
        return [needs.stage for _, _, needs in methods(path)]

    def test_the_nearest_declaration_counts(self):
        self.assertEqual(self.stages("stage='release'"), ["peers", "release", "it"])

    def test_a_mistake_is_an_error_instead_of_a_test_that_never_runs(self):
        for arguments in ["stage='later'", "phase='release'", "stage=STAGE"]:
            self.assertRaises(SetupError, self.stages, arguments)


class Sharing(unittest.TestCase):
    def processes(self, declarations, filters=()):
        """The numbers of the tests in each process, for a class with a test for each declaration."""
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "suite.py")
        tests = [f"    {text}\n    def test_{number:02}(self): ...\n" for number, text in enumerate(declarations)]
        path.write_text("class A:\n" + "".join(tests))
        selected = filter(Selection(["it", "peers"], "", list(filters)).includes, script_tests(Path("pontoon"), path))
        return sorted([int(test.name[-2:]) for test in group] for group in by_process(selected))

    def test_only_tests_with_the_same_mocks_share_a_process(self):
        alone, real = "@needs(stage='it', alone=True)", "@needs('pebble')"
        declarations = ["", alone, alone, real, real, "@needs(stage='it', libraries=())", ""]
        self.assertEqual(self.processes(declarations), [[0, 6], [1], [2], [3], [4], [5]])

    def test_a_large_class_is_split_in_the_same_way_under_any_filter(self):
        self.assertEqual(self.processes([""] * 11), [[0, 1, 2, 3, 4, 5], [6, 7, 8, 9, 10]])
        self.assertEqual(self.processes([""] * 11, ["A::01", "A::05", "A::06"]), [[1, 5], [6]])
