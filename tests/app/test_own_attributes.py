"""Attributes that a program puts on its job or its function do not fail its task."""

import contextlib

import pytest

from ddq.app import current_job
from ddq.client import ResultStatus
from ddq.worker import Verdict


class Table:
    def __bool__(self):
        raise ValueError("ambiguous")


@pytest.mark.parametrize("name", ["result", "result_dropped"])
@pytest.mark.parametrize("keep_result", [True, False])
def test_an_own_value_leaves_the_task_and_its_result_alone(ddq_queue, app, name, keep_result):
    @app.middleware
    def audit(job):
        yield
        setattr(job, name, Table())

    export = app.task(lambda: 7, name="export", keep_result=keep_result)
    task = export.enqueue()
    assert ddq_queue.run(app) == {task.id: Verdict.ACKED}
    if keep_result:
        assert export.result(task.id, timeout_s=0) == 7
    else:
        assert ddq_queue.client.get_task(app.topic, task.id).result_status is ResultStatus.NONE


@pytest.mark.parametrize(
    ("assigned", "stored"), [(b"own", b"own"), (None, None), (b"x" * 70_000, None)], ids=list("abc")
)
def test_a_program_may_replace_or_remove_the_bytes(ddq_queue, app, assigned, stored):
    @app.task
    def export():
        current_job().set_result(b"first")
        current_job().result = assigned

    task = export.enqueue()
    is_dropped = assigned and not stored
    with pytest.raises(RuntimeError, match="64 KiB") if is_dropped else contextlib.nullcontext():
        assert ddq_queue.run(app) == {task.id: Verdict.ACKED}
    assert ddq_queue.client.get_task(app.topic, task.id).result == stored
