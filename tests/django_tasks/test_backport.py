"""The tasks of the package django_tasks, which Wagtail imports, run like Django's own."""

import django_tasks
import django_tasks.signals  # makes the backport follow override_settings
from django.conf import settings
from django.db import transaction
from django.test import override_settings

from ddq.django_tasks import queue_app, worker_apps


@django_tasks.task(takes_context=True, queue_name="mail")
def greet(context, name):
    return f"{name} {context.attempt}"


def plain():
    return "ran"


def test_a_task_waits_for_the_commit_and_sends_djangos_signals(ddq_queue, sent):
    with transaction.atomic():
        result = greet.enqueue("ann")
        assert ddq_queue.tasks("mail") == []
    assert result.status == django_tasks.TaskResultStatus.READY
    ddq_queue.run(queue_app("mail"))
    assert [each.return_value for each in sent["finished"]] == ["ann 1"]


def test_a_worker_finds_a_task_of_a_backend_of_the_backport(ddq_queue, sent, monkeypatch):
    dummy = {"BACKEND": "django_tasks.backends.dummy.DummyBackend"}
    with override_settings(TASKS=settings.TASKS | {"dummy": dummy}):
        task = django_tasks.task(backend="dummy")(plain)
        monkeypatch.setitem(globals(), "plain", task)
        (app,) = worker_apps("default")
        assert task.module_path in app.functions
        task.using(backend="default").enqueue()
        ddq_queue.run(app)
    assert [each.return_value for each in sent["finished"]] == ["ran"]
