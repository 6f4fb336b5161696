"""An App reads the recorded calls and results, and recognizes a call that is stored already."""

import contextlib

import pytest

from ddq.app import App
from ddq.testing import ddq_address, ddq_queue
from tests.compat.recordings import RECORDED, TODAY, each_recording, report_of
from tests.compat.sample_app import calls, run_calls
from tests.compat.sample_store import take

__all__ = ["ddq_address", "ddq_queue"]

LAST_RELEASE = RECORDED / "format5-94c2b78b"


@pytest.fixture
def app(ddq_queue):
    with contextlib.closing(App("shop", address=ddq_queue.address)) as app:
        yield app


@each_recording("calls.json.xz")
def test_stored_calls_are_recognized_and_run(recording, app, ddq_queue):
    report, seen = report_of(recording), {}
    made = calls(app, seen)
    for name, stored in report.items():
        ddq_queue.client.enqueue("shop", stored["payload"].encode(), task_id=name)
        function, args, kwargs = made[name]
        assert not function.options(task_id=name).enqueue(*args, **kwargs).created, name
    ddq_queue.run(app)
    assert seen == {name: stored["arguments"] for name, stored in report.items()}


@each_recording("results.json.xz")
def test_stored_results_are_read(recording, app, ddq_queue):
    made = calls(app, {})
    for name, stored in report_of(recording).items():
        function, args, kwargs = made[name]
        function.options(task_id=name).enqueue(*args, **kwargs)
        ddq_queue.client.ack(*take(ddq_queue.client, "shop", 1), result=stored["result"].encode())
        assert repr(function.result(name, timeout_s=30)) == stored["value"]


def test_equal_calls_keep_equal_bytes(ddq_queue):
    """The last release may retry an enqueue of this one, and the store compares their digests."""
    found, _ = run_calls(ddq_queue.address)
    for name, stored in report_of(LAST_RELEASE / "calls.json.xz").items():
        assert found[name] == stored


def test_values_of_other_libraries_keep_their_bytes_and_classes():
    found = TODAY.call("library_values:outcomes")
    assert found == report_of(LAST_RELEASE / "library-values.json.xz")
    for name, outcome in found.items():
        assert (outcome is None) == ("which loses" in name), name
        assert outcome is None or outcome["equal"] or "by its items" in name, name
