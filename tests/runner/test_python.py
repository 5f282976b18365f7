"""How the runner reads what a test needs."""

import tempfile
import unittest
from pathlib import Path

from .model import SetupError
from .python import methods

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
