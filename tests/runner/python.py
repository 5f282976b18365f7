"""Finds the tests that are written with `unittest`, and assigns each to a stage."""

from __future__ import annotations

import ast
import os
import shutil
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .model import CACHE, ROOT, SetupError, Test

SUITES = ROOT / "tests/it/python"
INSTALLED = CACHE / "peers"
ONE_PASSED = r"\nRan 1 test in .*\n\nOK\n"


@dataclass
class Requirements:
    needs: str = ""
    # An option of `unshare`.
    namespace: str = ""
    # Directories that `tests/peers` has installed.
    libraries: tuple[str, ...] = ("sdks", "mmdb", "schemas")
    stage: str = "peers"


# The tests of later stages, by the beginning of their names. All others need only the binary and mocks.
WITH_PROGRAMS = {
    "ai::bills::LostQuorum::": Requirements(),
    "ai::client_keys::Cluster::": Requirements(),
    "ai::client_keys::Lists::the_sdks_": Requirements(),
    "ai::clouds::": Requirements(libraries=("frameworks",), stage="release"),
    "ai::cache_checks::Mixed::": Requirements("PONTOON_TEST_OLDER", stage="release"),
    "ai::frameworks::": Requirements(libraries=("frameworks",), stage="release"),
    "ai::objects::Alone::": Requirements(),  # each imports two SDKs, which takes seconds
    "ai::objects::Cluster::": Requirements(),
    "ai::objects::Mixed::": Requirements("PONTOON_TEST_OLDER", stage="release"),
    "ai::real_model::": Requirements("PONTOON_TEST_MODEL", stage="release"),
    "ai::telemetry::": Requirements(),  # promtool
    "ai::charges::Sdks::": Requirements(libraries=("frameworks",), stage="release"),
    "ai::translation::Sdks::": Requirements(),  # loads all types of two SDKs
    "deploy::chart::Flags::": Requirements(),  # helm
    "deploy::chart::Schema::": Requirements(stage="release"),
    "deploy::chart::Upgrade::": Requirements("PONTOON_TEST_PREVIOUS", stage="release"),
    "deploy::package::": Requirements("PONTOON_TEST_PREVIOUS", stage="release"),
    "edge::adapter_options::Behavior::appsec_before": Requirements(),  # nghttp
    "edge::adapters::Adapters::appsec_passes_grpc_and_rejects": Requirements(),  # nghttp
    "edge::adapters::Adapters::appsec_rejects_grpc": Requirements(),  # nghttp
    "edge::adapters::Adapters::jwt_always_checks": Requirements(),  # openssl
    "edge::ban_lists::Dashboard::": Requirements(),  # chromium
    "edge::ban_lists::Mixed::": Requirements("PONTOON_TEST_OLDER", stage="release"),
    "edge::content::Small::a_revoked_certificate": Requirements(),  # openssl
    "edge::crowdsec::": Requirements("root", "--net"),
    "edge::customers::": Requirements(),  # pebble
    "edge::first_site::Compose::": Requirements("root", "--net", stage="release"),
    "edge::first_site::": Requirements("root", "--net"),
    "edge::first_write::": Requirements(),  # strace
    "edge::full_disk::": Requirements("root", "--mount"),
    "edge::site_health::Certificates::": Requirements(),  # pebble, openssl, faketime
    "edge::site_health::Dashboard::": Requirements(),  # chromium, pebble
    "edge::compile_first::PreviousPeer::": Requirements("PONTOON_TEST_PREVIOUS", stage="upgrade"),
    "edge::compile_first::PreviousTakeover::": Requirements("PONTOON_TEST_PREVIOUS", stage="upgrade"),
    "edge::health_checks::Mixed::": Requirements("PONTOON_TEST_PREVIOUS", stage="upgrade"),
    "edge::peer_reports::Mixed::": Requirements("PONTOON_TEST_PREVIOUS", stage="upgrade"),
    "edge::sets::Mixed::": Requirements("PONTOON_TEST_PREVIOUS", stage="upgrade"),
    "edge::shared_sessions::Mixed::": Requirements("PONTOON_TEST_PREVIOUS", stage="upgrade"),
    "edge::site_health::Mixed::": Requirements("PONTOON_TEST_PREVIOUS", stage="upgrade"),
    "edge::ldap::": Requirements(),
    "edge::lemonldap::": Requirements(stage="release"),
    "edge::local_commands::Machine::": Requirements("root", "-nm"),
    "edge::login_sessions::Mixed::": Requirements("PONTOON_TEST_OLDER", stage="release"),
    "edge::logins::Logins::a_peer_with_a_wrong_clock": Requirements(),  # faketime
    "edge::notifications::Alone::prometheus_": Requirements(),
    "edge::openapi::Generated::": Requirements(libraries=("openapi-client", "schemas"), stage="release"),
    "edge::purges::Three::a_peer_with_a_wrong_clock": Requirements(),  # faketime
    "edge::slow_limits::Three::a_peer_with_a_wrong_clock": Requirements(),  # faketime
    "edge::real_logins::": Requirements(stage="release"),
    "edge::sets::Dashboard::": Requirements(),  # chromium
    "edge::validation::Certificates::": Requirements(),  # openssl
    "edge::validation::Mixed::": Requirements("PONTOON_TEST_PREVIOUS", stage="upgrade"),
    "providers::authority::": Requirements(),  # pebble
    "providers::ingress_order::": Requirements(),  # nginx
    "providers::twins::": Requirements("root", "--mount"),
    "providers::docker_upgrade::": Requirements("PONTOON_TEST_PREVIOUS", stage="upgrade"),
}


def methods(path: Path) -> Iterator[tuple[str, str]]:
    """Each test's name for `unittest`, and for us. The file is not imported, which would start its servers."""
    for case in ast.parse(path.read_text(), path).body:
        if isinstance(case, ast.ClassDef):
            for method in case.body:
                if isinstance(method, ast.FunctionDef) and method.name.startswith("test"):
                    name = f"{path.parent.name}::{path.stem}::{case.name}::{method.name.removeprefix('test_')}"
                    yield f"{case.name}.{method.name}", name


def black_box_test(binary: Path, path: Path, method: str, name: str) -> Test:
    listed = next((found for prefix, found in WITH_PROGRAMS.items() if name.startswith(prefix)), None)
    requirements = listed or Requirements()
    libraries = [SUITES / "ai", *(INSTALLED / library for library in requirements.libraries)]
    environment = {
        "PONTOON": str(binary),
        "PYTHONPATH": os.pathsep.join(map(str, libraries)),
        "no_proxy": "*",
        "CROWDSEC": str(INSTALLED / "crowdsec"),
        "DEBIAN": str(INSTALLED / "debian"),
        "HELM": shutil.which("helm") or str(INSTALLED / "kubernetes-helm/bin/helm"),
        "LLAMA_SERVER": shutil.which("llama-server") or str(INSTALLED / "llama.cpp/bin/llama-server"),
        "MODEL": os.environ.get("PONTOON_TEST_MODEL", ""),
        "NODE_FRAMEWORKS": str(INSTALLED / "node-frameworks"),
        "OIDC_PROVIDER": str(INSTALLED / "oidc-provider"),
    }
    isolation = ["unshare", requirements.namespace] if requirements.namespace else []
    command = [*isolation, sys.executable, "-B", str(path), method]
    return Test(listed.stage if listed else "it", name, command, ROOT, environment, ONE_PASSED, requirements.needs)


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
    found = [black_box_test(binary, path, *names) for path in paths for names in methods(path)]
    for prefix in WITH_PROGRAMS:
        if not any(test.name.startswith(prefix) for test in found):
            raise SetupError(f"{__file__} lists `{prefix}`, but no test has such a name")
    for path in sorted(Path(__file__).parent.glob("test_*.py")):
        for method, name in methods(path):
            command = [sys.executable, "-B", "-m", "unittest", f"runner.{path.stem}.{method}"]
            found.append(Test("it", name, command, ROOT / "tests", evidence=ONE_PASSED))
    return found + combinations(binary)
