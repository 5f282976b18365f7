"""Finds the tests that are written with `unittest`, and reads what each declares that it needs."""

from __future__ import annotations

import ast
import math
import os
import shutil
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TypeGuard

from kit.needs import Needs

from .model import CACHE, ROOT, STAGES, SetupError, Test

SUITES = ROOT / "tests/it/python"
INSTALLED = CACHE / "peers"
ONE_PASSED = r"\nRan 1 test in .*\n\nOK\n"
ONLY_MOCKS = Needs(stage="it")
# A larger class is split, so that it does not keep the run waiting at its end.
GROUP_SIZE_MAX = 10


def is_declaration(decorator: ast.expr) -> TypeGuard[ast.Call]:
    return isinstance(decorator, ast.Call) and ast.unparse(decorator.func) == "needs"


def declared(node: ast.ClassDef | ast.FunctionDef, path: Path) -> Needs | None:
    if not (call := next(filter(is_declaration, node.decorator_list), None)):
        return None
    try:
        keywords = {str(it.arg): ast.literal_eval(it.value) for it in call.keywords}
        needs = Needs(*map(ast.literal_eval, call.args), **keywords)
    except (TypeError, ValueError) as error:
        raise SetupError(f"{path}:{call.lineno}: invalid arguments of `needs`: {error}") from error
    if needs.stage not in STAGES:
        raise SetupError(f"{path}:{call.lineno}: unknown stage `{needs.stage}`")
    return needs


def methods(path: Path) -> Iterator[tuple[str, str, Needs]]:
    """Each test's names for `unittest` and for us, and its needs. Importing the file would start its servers."""
    for case in ast.parse(path.read_text(), path).body:
        if isinstance(case, ast.ClassDef):
            for method in case.body:
                if isinstance(method, ast.FunctionDef) and method.name.startswith("test"):
                    name = f"{path.parent.name}::{path.stem}::{case.name}::{method.name.removeprefix('test_')}"
                    needs = declared(method, path) or declared(case, path) or ONLY_MOCKS
                    yield f"{case.name}.{method.name}", name, needs


def black_box_test(binary: Path, path: Path, method: str, name: str, needs: Needs) -> Test:
    libraries = [ROOT / "tests", *(INSTALLED / library for library in needs.libraries)]
    environment = {
        "PONTOON": str(binary),
        "PYTHONPATH": os.pathsep.join(map(str, libraries)),
        "no_proxy": "*",
        "COMPOSE": str(INSTALLED / "compose/bin/docker-compose"),
        "CROWDSEC": str(INSTALLED / "crowdsec"),
        "DEBIAN": str(INSTALLED / "debian"),
        "HELM": shutil.which("helm") or str(INSTALLED / "kubernetes-helm/bin/helm"),
        "LLAMA_SERVER": shutil.which("llama-server") or str(INSTALLED / "llama.cpp/bin/llama-server"),
        "MODEL": os.environ.get("PONTOON_TEST_MODEL", ""),
        "NODE_FRAMEWORKS": str(INSTALLED / "node-frameworks"),
        "OIDC_PROVIDER": str(INSTALLED / "oidc-provider"),
    }
    isolation = ["unshare", needs.unshare] if needs.unshare else []
    command = [*isolation, sys.executable, "-B", str(path), method]
    return Test(needs.stage, name, command, ROOT, environment, ONE_PASSED, needs.given)


def script_tests(binary: Path, path: Path) -> Iterator[Test]:
    """The tests of a class that have the same needs form groups, in the order in which `unittest` runs a class."""
    sharing: dict[tuple[str, Needs], list[Test]] = {}
    for method, name, needs in sorted(methods(path), key=lambda found: found[0]):
        test = black_box_test(binary, path, method, name, needs)
        # Third-party programs and namespaces keep what a test has done to them.
        if needs.alone or needs.unshare or needs.stage != "it":
            yield test
        else:
            sharing.setdefault((method.partition(".")[0], needs), []).append(test)
    for members in sharing.values():
        size = math.ceil(len(members) / math.ceil(len(members) / GROUP_SIZE_MAX))
        for index, test in enumerate(members):
            yield replace(test, group=members[index - index % size].name)


def combinations(binary: Path) -> list[Test]:
    command, directory = [sys.executable, "-B", "-m", "combinations"], ROOT / "tests"
    environment = {"PYTHONPATH": str(INSTALLED / "sdks")}
    faulty = "PONTOON_TEST_OLDER"
    pairs = [*command, str(binary), "--extent", "packed"]
    faults = [*command, os.path.abspath(os.environ.get(faulty, "")), "--known-faults"]
    return [
        Test("it", "combinations::all_pairs", pairs, directory, environment, " 0 violations"),
        Test("release", "combinations::known_faults", faults, directory, environment, "found: ", faulty),
    ]


def tests(binary: Path) -> list[Test]:
    paths = sorted(SUITES.glob("*/*.py"))
    found = [test for path in paths for test in script_tests(binary, path)]
    for path in sorted(Path(__file__).parent.glob("test_*.py")):
        for method, name, _ in methods(path):
            command = [sys.executable, "-B", "-m", "unittest", f"runner.{path.stem}.{method}"]
            found.append(Test("it", name, command, ROOT / "tests", evidence=ONE_PASSED))
    return found + combinations(binary)
