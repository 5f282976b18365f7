"""The stage `features`: builds the binary without default features, and runs the core's black-box tests against it."""

from __future__ import annotations

import os
from dataclasses import replace

from .model import Test, stdout_of
from .rust import BINARY_VARIABLE, Workspace, config_arguments

# Tests that begin with one of these use a feature that this binary lacks.
NEEDS_DEFAULT_FEATURES = (
    # `adapters`
    "check::migration::an_old_badger_",
    "held_bodies::unfinished_uploads_are_bounded_with_appsec",
    "held_bodies::unfinished_uploads_are_bounded_with_modsecurity",
    # `ai`, which also has the plugins `jwt` and `mcp`
    "attempts::affinity::a_repeat_stays_",
    "cluster::backups::a_restore_keeps_revocations_",
    "cluster::quotas::",
    "demo::the_commands_of_the_ai_demo_",
    "expired_streams::",
    "held_bodies::unfinished_uploads_are_bounded_with_the_ai_gateway",
    "weak_guards::each_weak_setting_",
    # `cache`
    "cluster::missing_peers::endpoints_and_commands_",
    "cluster::tokens::a_limited_token_",
    # `catalogs` and `stores`
    "catalogues::",
    # `docker`, which also checks Compose files
    "check::migration::a_broken_middleware_",
    "check::migration::a_misspelled_compose_attribute_",
    "check::migration::a_plugins_file_in_a_label_",
    "check::migration::a_startup_file_is_a_template_",
    "check::migration::a_swarm_",
    "check::migration::labels_",
    "check::migration::mistakes_in_labels_",
    "containers::",
    "shutdown::a_signal_that_comes_during_the_start_",
    # `firewall`
    "broken_guards::a_guard_that_breaks_in_a_reload_",
    "client_address::log_allow_lists_and_firewall_",
    "firewall::",
    "held_bodies::unfinished_uploads_are_bounded_with_a_blocking_firewall",
    "held_bodies::unfinished_uploads_are_bounded_with_a_detecting_firewall",
    "middlewares_content::the_short_page_of_the_firewall_",
    # `wasm`
    "cluster::plugins::",
    "held_bodies::unfinished_uploads_are_bounded_with_webassembly",
    "plugins::",
    # These use most features.
    "cluster::released::format_3::",
    "cluster::released::level_",
    "manual::every_configuration_example_",
    "manual::the_reference_",
)


def tests(workspace: Workspace, built: list[Test]) -> list[Test]:
    """Also names the binary in PONTOON_TEST_EDGE, for the Python tests that compare it with the full one."""
    target = workspace.target / "edge"
    # The builds share their libraries, but this binary must not replace the one that the other stages test.
    directories = {"CARGO_TARGET_DIR": str(target), "CARGO_BUILD_BUILD_DIR": str(workspace.target)}
    command = ["cargo", "build", *config_arguments(), "-p", "pontoon", "--no-default-features"]
    stdout_of(*command, environment=directories)
    binary = os.environ["PONTOON_TEST_EDGE"] = str(target / "debug/pontoon")
    return [
        replace(test, stage="features", environment={**test.environment, BINARY_VARIABLE: binary})
        for test in built
        if test.stage == "it" and not test.name.startswith(NEEDS_DEFAULT_FEATURES)
    ]
