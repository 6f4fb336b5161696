"""The Helm chart: what it renders is accepted by Kubernetes, and fits what ddq does."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

from ddq import __version__
from ddq.config import ENV_PREFIX, ProcessSettings, Settings, setting_names
from tests.e2e.conftest import DDQ
from tests.support.prometheus import program
from tools.alerts import ALERTS, rule_tests
from tools.chart import CHART
from tools.repo import ROOT

# The oldest version that the chart names, and the newest that there are schemas of.
KUBERNETES = ("1.28", "1.37")
OPERATOR = "monitoring.coreos.com/v1"
RELEASE_MAX_LENGTH = 53
"""Helm accepts no longer name."""
EXTERNAL = (
    "store.bundled.enabled=false", "store.urlSecretName=my-store", "store.dataNodes=10.0.0.1:7000",
)  # fmt: skip
EVERYTHING = (
    "metrics.serviceMonitor=true", "metrics.prometheusRule=true", "metrics.tokenSecretName=token",
    "metrics.labels.release=prometheus", "tls.clientCa=true", "server.settings.drain_ms=10000",
    "store.bundled.spread=preferred", "store.bundled.storageClassName=fast",
    "image.pullSecrets[0].name=registry", "nodeSelector.disk=ssd", "podAnnotations.team=queue",
    "networkPolicy.clients[0].namespaceSelector.matchLabels.team=shop",
    "networkPolicy.monitoring[0].namespaceSelector.matchLabels.team=monitoring",
    "server.service.annotations.external=yes", "tolerations[0].operator=Exists",
    "console.enabled=true", "networkPolicy.console[0].namespaceSelector.matchLabels.team=queue",
)  # fmt: skip


@pytest.fixture(scope="module")
def helm() -> str:
    """The one that tools/go/helm pins."""
    return subprocess.run(
        [ROOT / "tools/gotool.sh", "helm"], check=True, capture_output=True, text=True
    ).stdout.strip()


@pytest.fixture(scope="module")
def kubernetes() -> str:
    """The checks of the API server, from tools/go/kubernetes."""
    return subprocess.run(
        [ROOT / "tools/gotool.sh", "kubernetes"], check=True, capture_output=True, text=True
    ).stdout.strip()


def refused(kubernetes: str, objects: list[dict[str, Any]]) -> str:
    """What the API server would refuse, and why."""
    own = [each for each in objects if each["apiVersion"] != OPERATOR]
    return subprocess.run(
        [kubernetes], input=yaml.safe_dump_all(own), capture_output=True, text=True, check=False
    ).stdout


def render(
    helm: str,
    *values: str,
    release: str = "ddq",
    namespace: str = "queue",
    file: Path | None = None,
    chart: Path = CHART,
) -> list[dict[str, Any]]:
    """The objects of a release."""
    given = [word for value in values for word in ("--set", value)]
    given += [] if file is None else ["--values", str(file)]
    ran = subprocess.run(
        [helm, "template", release, chart, "--namespace", namespace, *given],
        capture_output=True,
        text=True,
        check=False,
    )
    assert ran.returncode == 0, ran.stderr
    return [each for each in yaml.safe_load_all(ran.stdout) if each]


def containers(objects: list[dict[str, Any]]) -> Iterator[tuple[dict[str, Any], dict[str, Any]]]:
    """Each container with the pod that it is in."""
    for each in objects:
        if each["kind"] in {"Deployment", "StatefulSet", "Job"}:
            pod = each["spec"]["template"]["spec"]
            yield from ((pod, container) for container in pod["containers"])


def test_lint_finds_nothing(helm: str) -> None:
    ran = subprocess.run(
        [helm, "lint", "--strict", CHART], capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.parametrize(
    "values", [(), EXTERNAL, EVERYTHING], ids=["default", "external", "everything"]
)
def test_kubernetes_accepts_every_object(
    helm: str, kubernetes: str, values: tuple[str, ...]
) -> None:
    objects = render(helm, *values)
    assert refused(kubernetes, objects) == ""
    for each in objects:
        if each["apiVersion"] != OPERATOR:
            for version in KUBERNETES:
                kubernetes_validate.validate(each, version, strict=True)
    names = [(each["kind"], each["metadata"]["name"]) for each in objects]
    assert len(names) == len(set(names))


def test_a_wrong_object_would_be_refused(helm: str) -> None:
    (server, *_) = (each for each in render(helm) if each["kind"] == "Deployment")
    server["spec"]["template"]["spec"]["containers"][0]["readOnlyRootFileSystem"] = True
    with pytest.raises(kubernetes_validate.ValidationError, match="readOnlyRootFileSystem"):
        kubernetes_validate.validate(server, KUBERNETES[-1], strict=True)


def test_a_large_number_in_a_file_of_values_stays_a_whole_number(helm: str, tmp_path: Path) -> None:
    file = tmp_path / "values.yaml"
    file.write_text("server: {settings: {connection_idle_ms: 3600000}}")
    given = {
        variable["name"]: variable.get("value")
        for _, container in containers(render(helm, file=file))
        for variable in container["env"]
    }
    assert given["DDQ_CONNECTION_IDLE_MS"] == "3600000"


def test_the_api_server_would_refuse_what_does_not_fit_together(helm: str, kubernetes: str) -> None:
    found = refused(kubernetes, render(helm, "server.resources.limits.memory=1Mi"))
    assert found.startswith("Deployment ddq-server: ")
    assert "must be less than or equal to memory limit of 1Mi" in found


def test_the_longest_name_of_a_release_can_be_used(helm: str, kubernetes: str) -> None:
    objects = render(helm, *EVERYTHING, release="a" * RELEASE_MAX_LENGTH)
    assert refused(kubernetes, objects) == ""
    # Its pods have a label with its name and a hash of ten characters.
    longest = max(len(one["metadata"]["name"]) for one in objects if one["kind"] == "StatefulSet")
    assert longest <= 52


@pytest.mark.parametrize(
    ("value", "complaint"),
    [
        ("server.replica=3", "replica"),
        ("server.settings.dran_ms=5000", "dran_ms"),
        ("podAnnotations.port=9100", "podAnnotations/port.*want string"),
        ("nodeSelector.ssd=true", "nodeSelector/ssd.*want string"),
        ("server.service.annotations.a=1", "annotations/a.*want string"),
        ("metrics.labels.a=1", "labels/a.*want string"),
    ],
)
def test_a_value_that_cannot_be_used_is_refused(helm: str, value: str, complaint: str) -> None:
    with pytest.raises(AssertionError, match=complaint):
        render(helm, value)


@pytest.mark.parametrize("values", [(), EXTERNAL, EVERYTHING])
def test_every_container_is_hardened(helm: str, values: tuple[str, ...]) -> None:
    found = list(containers(render(helm, *values)))
    assert found
    for pod, container in found:
        assert pod["securityContext"]["runAsNonRoot"] is True
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        assert pod["automountServiceAccountToken"] is False
        assert container["securityContext"] == {
            "readOnlyRootFilesystem": True,
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
        }
        assert container["resources"]["limits"]["memory"]
        assert pod.get("restartPolicy") == "Never" or container["readinessProbe"]


def test_every_process_is_protected_and_allowed_to_move(helm: str) -> None:
    objects = render(helm)
    pods = {
        each["spec"]["template"]["metadata"]["labels"]["app.kubernetes.io/component"]
        for each in objects
        if each["kind"] in {"Deployment", "StatefulSet"}
    }
    assert pods == {"server", "scheduler", "data", "sentinel"}
    for kind, selector in (("PodDisruptionBudget", "selector"), ("NetworkPolicy", "podSelector")):
        covered = {
            each["spec"][selector]["matchLabels"]["app.kubernetes.io/component"]
            for each in objects
            if each["kind"] == kind
        }
        assert covered == pods, kind


def test_every_variable_of_ddq_is_a_setting(helm: str) -> None:
    processes = setting_names(Settings) | setting_names(ProcessSettings)
    options = subprocess.run(
        [*DDQ, "console", "--help-all"], capture_output=True, text=True, check=True
    )
    of_console = {name.lower() for name in re.findall(r"DDQ_(\w+)", options.stdout)}
    for _, container in containers(render(helm, *EVERYTHING)):
        known = of_console if container["name"] == "console" else processes
        for variable in container["env"]:
            if variable["name"].startswith(ENV_PREFIX):
                assert variable["name"].removeprefix(ENV_PREFIX).lower() in known, variable


@pytest.mark.parametrize("release", ["ddq", "shop-queue"])
def test_addresses_come_from_services_that_exist(helm: str, release: str) -> None:
    objects = render(helm, release=release)
    services = {each["metadata"]["name"] for each in objects if each["kind"] == "Service"}
    given = {f"{name.upper().replace('-', '_')}_SERVICE_HOST" for name in services}
    used = {
        name
        for _, container in containers(objects)
        for variable in container["env"]
        for name in re.findall(r"\$\((\w+_SERVICE_HOST)\)", variable.get("value", ""))
    }
    assert len(used) == 6
    assert used <= given


def test_the_console_reaches_the_servers_that_it_is_for(helm: str) -> None:
    """Also where only some clients may."""
    objects = render(helm, *EVERYTHING)
    (console,) = (each for _, each in containers(objects) if each["name"] == "console")
    address = {each["name"]: each.get("value") for each in console["env"]}["DDQ_ADDRESS"]
    services = {each["metadata"]["name"]: each for each in objects if each["kind"] == "Service"}
    assert address == f"ddq.queue.svc:{services['ddq']['spec']['ports'][0]['port']}"
    policies = {
        each["metadata"]["name"]: each for each in objects if each["kind"] == "NetworkPolicy"
    }
    api, _ = policies["ddq-server"]["spec"]["ingress"]
    selected = [source.get("podSelector") for source in api["from"]]
    assert {"matchLabels": services["ddq-console"]["spec"]["selector"]} in selected


def test_prometheus_gets_the_rules_and_a_job_that_they_expect(helm: str) -> None:
    objects = {each["kind"]: each for each in render(helm, *EVERYTHING)}
    (group,) = objects["PrometheusRule"]["spec"]["groups"]
    assert [rule["alert"] for rule in group["rules"]] == [alert.name for alert in ALERTS]
    monitor = objects["ServiceMonitor"]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    services = [each for each in render(helm, *EVERYTHING) if each["kind"] == "Service"]
    wanted = monitor["spec"]["selector"]["matchLabels"].items()
    (service,) = (each for each in services if wanted <= each["metadata"]["labels"].items())
    assert service["metadata"]["labels"][monitor["spec"]["jobLabel"]] == "ddq"
    (endpoint,) = monitor["spec"]["endpoints"]
    assert endpoint["port"] in {port["name"] for port in service["spec"]["ports"]}


def labelled(inputs, release):
    """Return the input series of a rule's test as Prometheus scrapes them from this release."""
    own = ", ".join(f'{name}="{value}"' for name, value in release.items())
    target = {"series": 'up{job="ddq", instance="any"}', "values": "1x100"}
    found = []
    for each in (*inputs, target):
        name, _, labels = each["series"].rstrip("}").partition("{")
        found.append(each | {"series": f"{name}{{{own}, {labels}}}"})
    return found


def assert_rules_pass(folder, rules, tests):
    """Run promtool's tests. Each evaluates only its own alert, which saves minutes."""
    (group,) = rules["groups"]
    for rule in group["rules"]:
        own = [test for test in tests if test["alert_rule_test"][0]["alertname"] == rule["alert"]]
        files = {
            "rules.yaml": {"groups": [group | {"rules": [rule]}]},
            "test.yaml": {"rule_files": ["rules.yaml"], "evaluation_interval": "15s", "tests": own},
        }
        for name, content in files.items():
            (folder / name).write_text(yaml.safe_dump(content))
        command = [program("promtool"), "test", "rules", folder / "test.yaml"]
        ran = subprocess.run(command, capture_output=True, text=True, check=False)
        assert ran.returncode == 0, ran.stdout + ran.stderr


def release_of(helm, release, namespace):
    """Return the rules of a release, and the labels that Prometheus gives to its series."""
    objects = render(helm, *EVERYTHING, release=release, namespace=namespace)
    (rules,) = specs(objects, "PrometheusRule").values()
    (service,) = (name for name in specs(objects, "Service") if name.endswith("-metrics"))
    return rules, {"namespace": namespace, "service": service}


@pytest.mark.parametrize("other", [("ddq", "staging"), ("ddq-2", "prod")])
@pytest.mark.parametrize("is_rendered", [True, False], ids=["rendered", "file"])
def test_another_release_neither_silences_nor_raises_an_alert(helm, tmp_path, other, is_rendered):
    (rules, own), (_, foreign) = release_of(helm, "ddq", "prod"), release_of(helm, *other)
    examples = {test["name"]: test for test in yaml.safe_load(rule_tests())["tests"]}
    tests = []
    for alert in ALERTS:
        fires, quiet = examples[f"{alert.name} fires"], examples[f"{alert.name} does not fire"]
        (expected,) = fires["alert_rule_test"][0]["exp_alerts"]
        expected["exp_labels"] |= own
        # The file serves all releases, so it also reports the other release.
        for test, beside in [(fires, quiet), (quiet, fires)][: 2 if is_rendered else 1]:
            series = labelled(test["input_series"], own) + labelled(beside["input_series"], foreign)
            tests.append(test | {"input_series": series})
    file = yaml.safe_load((CHART / "files/ddq.rules.yaml").read_text())
    assert_rules_pass(tmp_path, rules if is_rendered else file, tests)


def test_a_release_without_any_pod_is_reported_beside_a_healthy_release(helm, tmp_path):
    (rules, own), (_, foreign) = release_of(helm, "ddq", "prod"), release_of(helm, "ddq", "staging")
    examples = {test["name"]: test for test in yaml.safe_load(rule_tests())["tests"]}
    tests = []
    for name in ("DdqNoScheduler", "DdqNoServer"):
        fires, quiet = examples[f"{name} fires"], examples[f"{name} does not fire"]
        fires["alert_rule_test"][0]["exp_alerts"][0]["exp_labels"] |= own
        tests.append(fires | {"input_series": labelled(quiet["input_series"], foreign)})
    assert_rules_pass(tmp_path, rules, tests)


def test_the_version_is_that_of_ddq() -> None:
    chart = yaml.safe_load(Path(CHART, "Chart.yaml").read_text())
    assert (chart["version"], chart["appVersion"]) == (__version__, __version__)


def specs(objects, kind):
    return {each["metadata"]["name"]: each["spec"] for each in objects if each["kind"] == kind}


@pytest.mark.parametrize(("given", "secret"), [("", "ddq-tls"), ("own", "own")])
def test_the_console_has_a_client_certificate_where_servers_require_one(helm, given, secret):
    objects = render(helm, *EVERYTHING, f"console.clientSecretName={given}")
    pod = specs(objects, "Deployment")["ddq-console"]["template"]["spec"]
    (container,) = pod["containers"]
    secrets = {each["name"]: each.get("secret", {}).get("secretName") for each in pod["volumes"]}
    mounted = {each["mountPath"]: secrets[each["name"]] for each in container["volumeMounts"]}
    paths = {each["name"]: Path(each["value"]) for each in container["env"]}
    found = {name: (mounted.get(str(path.parent)), path.name) for name, path in paths.items()}
    assert found["DDQ_TLS_CERT"] == (secret, "tls.crt")
    assert found["DDQ_TLS_KEY"] == (secret, "tls.key")
    assert found["DDQ_TOKEN_FILE"] == ("token", "token")


@pytest.mark.parametrize(("given", "size"), [("null", "64Mi"), ("1Gi", "1Gi")])
def test_the_size_of_sentinel_volumes_can_be_set(helm, given, size):
    sets = specs(render(helm, f"store.bundled.sentinelSize={given}"), "StatefulSet")
    assert {
        name: spec["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"]
        for name, spec in sets.items()
    } == {"ddq-data": "8Gi", "ddq-sentinel": size}


def restarted(before, after):
    """Return the StatefulSets and Deployments whose pods an upgrade replaces."""
    old, new = (specs(each, "StatefulSet") | specs(each, "Deployment") for each in (before, after))
    return {name for name in new if new[name]["template"] != old[name]["template"]}


def test_a_new_maxmemory_restarts_the_data_nodes_one_at_a_time(helm):
    after = render(helm, *EVERYTHING, "store.bundled.maxmemory=1500mb")
    assert restarted(render(helm, *EVERYTHING), after) == {"ddq-data"}
    data = specs(after, "StatefulSet")["ddq-data"]
    assert data["template"]["metadata"]["annotations"]["team"] == "queue"
    assert "updateStrategy" not in data
    assert data["minReadySeconds"] > 10


def test_every_file_that_is_read_at_start_restarts_its_readers(helm, tmp_path):
    readers = {
        "node.conf": {"ddq-data"},
        "data.sh": {"ddq-data"},
        "sentinel.sh": {"ddq-sentinel"},
        "ready.sh": set(),
        "hand-over.sh": set(),
        "finish-failover.sh": set(),
    }
    before = render(helm)
    (config_map,) = (each for each in before if each["kind"] == "ConfigMap")
    assert set(config_map["data"]) == set(readers)
    for name, expected in readers.items():
        chart = shutil.copytree(CHART, tmp_path / name / "ddq")
        with (chart / "files" / name).open("a") as file:
            file.write("# changed\n")
        assert restarted(before, render(helm, chart=chart)) == expected, name


def test_a_probe_restarts_no_process_that_starts_and_no_node_that_waits(helm):
    for _, container in containers(render(helm, *EVERYTHING)):
        if container["name"] in {"data", "sentinel", "before-upgrade"}:
            assert not {"startupProbe", "livenessProbe"} & set(container)
        else:
            probe = container["startupProbe"]
            assert probe["httpGet"] == container["livenessProbe"]["httpGet"]
            assert probe["periodSeconds"] * probe["failureThreshold"] == 5 * 60


def test_each_pod_of_the_store_knows_all_data_nodes_and_has_a_hook_that_exists(helm):
    objects = render(helm)
    (scripts,) = (each["data"] for each in objects if each["kind"] == "ConfigMap")
    peers = ",".join(f"$(DDQ_DATA_{n}_SERVICE_HOST):6379" for n in range(3))
    for name in ("ddq-data", "ddq-sentinel"):
        (container,) = specs(objects, "StatefulSet")[name]["template"]["spec"]["containers"]
        assert {"name": "DDQ_NODE_PEERS", "value": peers} in container["env"]
        assert Path(container["lifecycle"]["preStop"]["exec"]["command"][-1]).name in scripts
