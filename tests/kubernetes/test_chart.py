"""The Helm chart on a real Kubernetes: every confirmed task is delivered after each fault."""

from __future__ import annotations

import contextlib
import re
import subprocess

import pytest

from tests.kubernetes.release import (
    DATA,
    OWN,
    SENTINELS,
    addresses,
    cli,
    cordoned,
    evict,
    follow_readme,
    helm,
    kubectl,
    lose_volumes,
    master,
    pods,
    uids,
    until,
)
from tools.chart import CHART

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def install(project):
    """Return a function that installs the chart by its README."""
    return lambda: follow_readme(project, "Install", slice(1, 2))


def test_a_new_release_starts_without_a_restart_and_delivers(no_loss):
    with no_loss() as first:
        assert first == "ddq-data-0"
        statuses = [pod["status"]["containerStatuses"][0] for pod in pods().values()]
        assert {status["name"]: status["restartCount"] for status in statuses} == dict.fromkeys(
            ("console", "data", "scheduler", "sentinel", "server"), 0
        )


def test_an_upgrade_replaces_every_pod(no_loss):
    with no_loss():
        before = uids()
        helm("upgrade", "ddq", str(CHART), "--reuse-values", "--set", "podAnnotations.new=pods")
        for name in ("ddq-data", "ddq-sentinel"):
            kubectl("rollout", "status", f"statefulset/{name}", "--timeout", "8m")
        assert not before & uids()


def test_the_master_hands_over_when_its_pod_is_deleted(no_loss):
    with no_loss() as old:
        kubectl("delete", "pod", old)
        assert until(master) != old


def test_the_master_crashes_and_its_disk_is_behind(no_loss, producer):
    with no_loss() as old:
        # As after a power loss: no hand-over, and the last writes are not on the disk.
        logs = "stat -c '%s %n' /var/lib/ddq/data/appendonlydir/*.incr.aof"
        size, log = kubectl("exec", old, "--", "sh", "-ec", logs).split()
        pid = re.search(r"process_id:(\d+)", cli(old, "info", "server"))[1]
        producer.wait_for_writes()
        kubectl("exec", old, "--", "sh", "-ec", f"kill -STOP {pid}; truncate -s {size} {log}")
        with contextlib.suppress(AssertionError):  # The container may take the shell with it.
            kubectl("exec", old, "--", "sh", "-c", f"kill -KILL {pid}")

        def has_restarted():
            assert pods()[old]["status"]["containerStatuses"][0]["restartCount"] > 0

        until(has_restarted)


def test_all_pods_are_deleted(no_loss):
    with no_loss():
        kubectl("delete", "pod", *OWN)


def test_a_pod_of_the_store_can_be_stopped_while_it_starts():
    # The kernel drops a signal to process 1 unless the process has a handler for it already.
    until(master)
    for pod in (DATA[0], SENTINELS[0]):
        assert "process_id:1" not in cli(pod, "info", "server").split()


def test_a_drain_evicts_the_master_and_the_sentinel_that_leads_its_hand_over(no_loss, producer):
    leader, witness, _ = SENTINELS
    with no_loss() as old, cordoned():
        seen = len(kubectl("logs", witness))
        evicted = {pods()[name]["metadata"]["uid"] for name in (old, leader)}
        follow = ["kubectl", "--namespace", "queue", "logs", "--follow", "--tail", "1", leader]
        with subprocess.Popen(
            ["timeout", "120", *follow], stdout=subprocess.PIPE, text=True
        ) as log:
            try:
                log.stdout.readline()
                evict(old)
                assert any("+try-failover" in line for line in log.stdout)
                evict(leader)
            finally:
                log.terminate()
        for other in (witness, next(pod for pod in DATA if pod != old)):
            with pytest.raises(AssertionError, match="disruption budget"):
                evict(other)

        def have_stopped():
            # By uid, because each is replaced at once by a pending pod of the same name.
            assert not evicted & uids()

        until(have_stopped)
        producer.wait_for_writes()
        before, switched, _ = kubectl("logs", witness)[seen:].partition("+switch-master")
        assert switched
        assert "+sdown master" not in before, "the hand-over was abandoned"


def test_the_master_and_a_sentinel_lose_their_volumes(no_loss):
    with no_loss() as old:
        lose_volumes(old, SENTINELS[0])


def test_all_sentinels_lose_their_volumes_while_another_node_than_0_is_master(no_loss):
    with no_loss() as old:
        if old == DATA[0]:
            kubectl("delete", "pod", old)
        running = until(master)
        assert running != DATA[0]
        lose_volumes(*SENTINELS)
        assert until(master) == running


def uninstall_with_node_0_behind(producer):
    with cordoned():
        kubectl("delete", "pod", DATA[0])
        producer.wait_for_writes()
        helm("uninstall", "ddq")
        kubectl("wait", "--for", "delete", "pod", *OWN, "--timeout", "3m")


def test_the_store_returns_with_new_sentinel_volumes_and_an_empty_node_0(
    no_loss, producer, project
):
    with no_loss():
        uninstall_with_node_0_behind(producer)
        kubectl("delete", "pvc", *(f"data-{pod}" for pod in (*SENTINELS, DATA[0])))
        follow_readme(project, "Install", slice(1, 2))


def test_the_store_returns_from_its_disks_under_new_services(no_loss, producer, project):
    with no_loss():
        before = addresses()
        uninstall_with_node_0_behind(producer)
        kubectl("delete", "service", *OWN)
        follow_readme(project, "New Services")
        assert addresses() != before


def test_the_service_of_the_running_master_is_deleted(no_loss, project):
    with no_loss() as old:
        kubectl("delete", "service", old)
        follow_readme(project, "New Services")


def test_the_password_is_changed(no_loss, project):
    with no_loss():
        old = kubectl("exec", DATA[0], "--", "printenv", "REDISCLI_AUTH").strip()
        follow_readme(project, "Change the password")
        until(master)
        for pod in (*DATA, *SENTINELS):
            with pytest.raises(AssertionError, match="WRONGPASS"):
                cli(pod, "auth", old)
