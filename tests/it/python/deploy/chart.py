"""No value of the Helm chart is dropped silently, and an upgrade changes no object by itself."""

import json
import os
import re
import shutil
import tempfile
import unittest
from fnmatch import fnmatchcase
from pathlib import Path

import yaml
from kit.needs import needs
from released import ROOT, run, unpack

CHART = ROOT / "deploy/kubernetes/chart"
SCHEMA = json.loads((CHART / "values.schema.json").read_text())
# Otherwise each rendering has a new secret.
FIXED = {"cluster.existingSecret": "fixed"}
# The names to try where the schema accepts any.
NAMES = {"ports": ["web", "websecure"], "ingressRoute": ["dashboard"], "service.additionalServices": ["inner"]}
WITHOUT_EFFECT = {
    "enabled": "Only a parent chart reads it, as the condition of its dependency.",
    "versionOverride": "It names a version of Traefik.",
    "deployment.goMemLimitPercentage": "It configures Go's runtime.",
    "experimental.fastProxy.*": "Pontoon has one proxy implementation.",
    "experimental.kubernetes*": "These providers need no experimental flag.",
    "global.checkNewVersion": "Pontoon never checks.",
    "global.sendAnonymousUsage": "Pontoon sends no statistics.",
    "podSecurityPolicy": "Kubernetes 1.25 removed that kind.",
    "providers.*.modsec.owaspCoreRules": "`modsec.enabled` is rejected.",
    "providers.*.modsec.snippet": "`modsec.enabled` is rejected.",
    **dict.fromkeys(["global.azure", "oci_meta", "offering_version"], "It is for Traefik's marketplace images."),
}
REJECTED = [
    "experimental.localPlugins",
    "gateway.defaultScope",
    "hub.*",
    "ports.*.uplink",
    "providers.*.modsec.enabled",
    "rbac.secretResourceNames",
]
# What else a value needs to have an effect, besides `enabled` in the sections around it.
CONDITIONS = {
    "autoscaling.*": {"autoscaling.maxReplicas": 9},
    "gateway*": {"providers.kubernetesGateway.enabled": True},
    "metrics.prometheus.*": {"metrics.prometheus.disableAPICheck": True},
    "persistence.*": {"deployment.replicas": 1},
    "persistence.emptyDir": {"persistence.enabled": False},
    "service.additionalServices.*": {"ports.web.expose.inner": True},
    "service.single": {"ports.websecure.http3.enabled": True},
    "tracing.*": {"tracing.otlp.enabled": True},
    "updateStrategy.rollingUpdate.*": {"deployment.kind": "DaemonSet"},
}
# Values that must all give different outputs, where the schema does not say enough.
SAMPLES = {
    "autoscaling.scaleTargetRef": [{"kind": "One"}, {"kind": "Two"}],
    "deployment.kind": ["StatefulSet", "DaemonSet"],
    "experimental.plugins": [{}, {"own": {"hash": "00"}}],
    "gateway.listeners": [{}, {"web": {"port": 1}}],
    "metrics.prometheus.entryPoint": ["metrics", "web"],
    "persistence.enabled": [True, False],
    "ports.*.expose": [{"default": True}, {"default": False}],
    "tls[OS]*": [{}, {"own": {}}],
    "volumes": [[], [{"name": "own", "type": "secret"}]],
}
BY_TYPE = {
    "boolean": [True, False],
    "integer": [5, 7],
    "number": [5, 7],
    "string": ["one", "two"],
    "array": [["one"], ["two"]],
    "object": [{"key": "one"}, {"key": "two"}],
}
# Starting Helm costs more than rendering, so one run renders the chart for each file of values.
DIGESTS = """
{{- range $path, $_ := .Files.Glob "cases/*" }}
{{- $root := set (omit $ "Values") "Values" ($.Files.Get $path | fromJson) }}
{{- $text := "" }}
{{- range $name := list TEMPLATES }}{{ $text = include (print "pontoon/templates/" $name) $root | cat $text }}{{ end }}
{{ base $path | quote }}: {{ regexReplaceAll "\\\\s+" $text "" | sha256sum | quote }}
{{- end }}
"""


def matching(path, patterns):
    return [pattern for pattern in patterns if fnmatchcase(path, pattern)]


def merged(base, other):
    if not (isinstance(base, dict) and isinstance(other, dict)):
        return other
    return base | {name: merged(base.get(name), value) for name, value in other.items()}


def nested(settings):
    values = {}
    for path, value in (FIXED | settings).items():
        for name in reversed(path.split(".")):
            value = {name: value}
        values = merged(values, value)
    return values


def render(*options, settings=None, chart=CHART):
    command = [os.environ["HELM"], "template", "edge", chart, *options, "--values=-"]
    text = run(*command, stdin=json.dumps(nested(settings or {})).encode(), KUBECONFIG=os.devnull)
    return [found for found in yaml.load_all(text, yaml.CSafeLoader) if found]


def leaves(schema, path, switches):
    """Each value of the schema: its path, its samples, and the `enabled` of the sections around it."""
    schema = schema.get("anyOf", [schema])[0]
    if reference := schema.get("$ref"):
        schema = SCHEMA
        for name in reference.split("/")[1:]:
            schema = schema[name]
    children = dict(schema.get("properties", {}))
    if isinstance(schema.get("additionalProperties"), dict):
        children |= dict.fromkeys(NAMES[path], schema["additionalProperties"])
    if path and "enabled" in children and not matching(f"{path}.enabled", REJECTED):
        switches = switches | {f"{path}.enabled": True}
    for name, child in children.items():
        yield from leaves(child, f"{path}.{name}".lstrip("."), switches)
    if not children:
        samples = list(filter(None, schema.get("enum", []))) or BY_TYPE[schema.get("type", ["string"])[0]]
        yield path, next((SAMPLES[pattern] for pattern in matching(path, SAMPLES)), samples), switches


def comparable(objects):
    """By name, without the version, and with the flags in one order."""
    text = re.sub(r"pontoon[-:]\d+\.\d+\.\d+", "pontoon", json.dumps(objects))
    objects = json.loads(text, object_hook=lambda it: it | {"args": sorted(it["args"])} if "args" in it else it)
    return {(it["kind"], it["metadata"]["name"], it["metadata"].get("namespace")): it for it in objects}


class Chart(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        self.directory = Path(temporary.name)


@needs("helm", stage="release")
class Schema(Chart):
    def test_every_value_changes_the_output_or_is_listed(self):
        cases, paths = {}, []
        for path, samples, settings in leaves(SCHEMA, "", {}):
            paths.append(path)
            for pattern in matching(path, CONDITIONS):
                settings = settings | CONDITIONS[pattern]
            if path == "metrics.prometheus.disableAPICheck":
                monitor = {"metrics.prometheus.serviceMonitor.enabled": True}
                render(settings=monitor | {path: True})
                self.assertRaisesRegex(AssertionError, "disableAPICheck", render, settings=monitor)
            elif matching(path, REJECTED):
                self.assertRaisesRegex(AssertionError, f"\n{path}: ", render, settings=settings | {path: samples[0]})
            else:
                cases[path] = [settings | {path: sample} for sample in samples]
        digests = self.digests(cases)
        ignored = {path for path in cases if len(digests[path]) < len(cases[path])}
        self.assertEqual(ignored, {path for path in cases if matching(path, WITHOUT_EFFECT)})
        used = {pattern for path in paths for pattern in matching(path, [*WITHOUT_EFFECT, *REJECTED])}
        self.assertEqual(used, {*WITHOUT_EFFECT, *REJECTED})

    def digests(self, cases):
        chart = shutil.copytree(CHART, self.directory / "chart")
        names = " ".join(f'"{path.name}"' for path in chart.glob("templates/*.yaml"))
        (chart / "templates/digests.yaml").write_text(DIGESTS.replace("TEMPLATES", names))
        defaults = yaml.safe_load((CHART / "values.yaml").read_text())
        (chart / "cases").mkdir()
        for path, variants in cases.items():
            for number, settings in enumerate(variants):
                (chart / f"cases/{path}-{number}").write_text(json.dumps(merged(defaults, nested(settings))))
        [found] = render("--show-only=templates/digests.yaml", chart=chart)
        return {path: {found[f"{path}-{number}"] for number in range(len(cases[path]))} for path in cases}


@needs("helm")
class Flags(Chart):
    def test_the_binary_accepts_those_of_the_current_layout(self):
        objects = render("--values", ROOT / "tests/kubernetes/values/current-layout.yaml")
        [pods] = [it["spec"]["template"]["spec"] for it in objects if it["kind"] == "StatefulSet"]
        # The cluster's flags name files and variables of the pod.
        flags = [flag for flag in pods["containers"][0]["args"] if not flag.startswith("--cluster.")]
        run(os.environ["PONTOON"], "check", *flags, cwd=self.directory)


@needs("helm", stage="release", given="PONTOON_TEST_PREVIOUS")
class Upgrade(Chart):
    def test_the_values_of_the_last_release_give_the_same_objects(self):
        self.assert_same_objects("PONTOON_TEST_PREVIOUS")

    @needs("helm", stage="release", given="PONTOON_TEST_0_3_0")
    def test_the_values_of_0_3_0_give_the_same_objects(self):
        self.assert_same_objects("PONTOON_TEST_0_3_0")

    def assert_same_objects(self, release):
        source = unpack(self.directory / "source", release)
        old = source / "deploy/kubernetes/chart"
        # `--reuse-values` replaces the defaults with those of the installed chart.
        reused = shutil.copytree(CHART, self.directory / "reused")
        shutil.copy(old / "values.yaml", reused)
        variants = [f"--values={path}" for path in sorted((source / "tests/kubernetes/values").iterdir())]
        variants += [
            "--set=deployment.kind=DaemonSet,persistence.enabled=true",
            "--set=deployment.kind=DaemonSet,persistence.accessMode=ReadWriteMany",
            "--set=service.type=ClusterIP,service.spec.type=LoadBalancer",
            "--set=service.type=null,ports.websecure.tls=null,persistence.enabled=null",
        ]
        settings = {"ingressRoute.dashboard.enabled": True}
        # These are copies of deploy/monitoring, which changes with the metrics.
        for name in ["alerts.yaml", "dashboard.json"]:
            shutil.copy(CHART / "files" / name, old / "files")
        for variant in variants:
            before = comparable(render(variant, settings=settings, chart=old))
            for chart in [CHART, reused]:
                self.assertEqual(comparable(render(variant, settings=settings, chart=chart)), before, variant)


if __name__ == "__main__":
    unittest.main()
