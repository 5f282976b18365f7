"""`tests/run --binary` reaches every test that starts the proxy."""

import unittest

from .main import stages_for_binary
from .model import CI_STAGES, ROOT, SetupError


class Binary(unittest.TestCase):
    def test_rust_tests_find_the_binary_in_one_place(self):
        directory = ROOT / "tests/it"
        naming = [path for path in directory.rglob("*.rs") if "CARGO_BIN_EXE_pontoon" in path.read_text()]
        self.assertEqual(naming, [directory / "support/binary.rs"], "call `support::binary::path()` instead")

    def test_only_stages_that_start_it_are_selected(self):
        self.assertEqual(stages_for_binary([], []), ["it", "peers", "faults", "upgrade"])
        self.assertEqual(stages_for_binary(["it"], ["it", "a filter"]), ["it"])
        self.assertEqual(stages_for_binary(CI_STAGES, []), ["it", "peers", "faults", "upgrade", "previous"])
        self.assertRaises(SetupError, stages_for_binary, ["unit", "it"], ["unit", "it"])
