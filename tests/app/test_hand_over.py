"""A child of ddq work hands the leases of hung handlers over to its parent."""

import asyncio
import json
from pathlib import Path
from unittest import mock

import pytest

from ddq.client import Access
from ddq.processes.work.child import Assignment, ParentLink
from ddq.processes.work.parent import WorkerPolicy


@pytest.mark.parametrize("kind", [str, Path])
def test_paths_reach_the_parent_as_absolute_text(kind, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    names, connection = ("tls_ca", "tls_cert", "tls_key", "token_file"), mock.Mock()
    with mock.patch("ddq.processes.work.child.threading"):
        link = ParentLink(connection, 1, Assignment([], 30))
    link.connects_to("unix:socket", Access(**{name: kind(name) for name in names}))
    job = mock.Mock(topic="mail", id="a", lease=mock.Mock(token=b"t"), deadline_s=0)
    link.adopt(mock.Mock(job=job, lease_s=30), "too long")
    request = json.loads(connection.sendall.call_args.args[0])["request"]
    assert request["address"] == f"unix:{tmp_path}/socket"
    assert Access(**request["access"]) == Access(**{name: f"{tmp_path}/{name}" for name in names})


@pytest.mark.parametrize(
    ("is_last", "failed_run", "is_final"),
    [(False, None, False), (True, None, True), (True, mock.Mock(), False)],
)
def test_a_last_attempt_is_final_unless_it_is_a_series(is_last, failed_run, is_final):
    with mock.patch("ddq.processes.work.child.threading"):
        link = ParentLink(connection := mock.Mock(), 1, Assignment([], 30))
    job = mock.Mock(topic="mail", id="a", lease=mock.Mock(token=b"t"), deadline_s=0)
    job.is_last_attempt, job.failed_run = is_last, failed_run
    link.adopt(mock.Mock(job=job, lease_s=30), "too long")
    assert json.loads(connection.sendall.call_args.args[0])["request"]["dead_letter"] is is_final


async def test_a_silent_server_does_not_delay_a_stop(monkeypatch, caplog):
    silent = mock.Mock(keep=lambda *_: asyncio.Event().wait())
    monkeypatch.setattr("ddq.processes.work.parent.Adoption", lambda: silent)
    monkeypatch.setattr("ddq.processes.work.parent.STOP_TIMEOUT_S", 0)
    policy, child = WorkerPolicy(Assignment([], 30), 1, None), mock.Mock(number=1)
    policy.started(child)
    child.on_request({})
    policy.stop(child)
    await policy.join()
    assert "when their leases expire" in caplog.text
