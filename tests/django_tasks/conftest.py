"""Set Django up before the tests declare their tasks."""

import contextlib
import tempfile

import django
import pytest
from django.conf import settings
from django.core.management import call_command
from django.tasks import signals
from django.test import override_settings

from ddq.testing import ddq_address, ddq_queue

__all__ = ["ddq_address", "ddq_queue"]

BACKEND = {"BACKEND": "ddq.django_tasks.DdqBackend", "QUEUES": ["default", "mail"]}
IMMEDIATE = {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"}


def pytest_configure(config):
    folder = tempfile.TemporaryDirectory()
    config.add_cleanup(folder.cleanup)
    settings.configure(
        DATABASES={
            alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder.name}/{alias}"}
            for alias in ("default", "other")
        },
        INSTALLED_APPS=["ddq.outbox.django"],
        TASKS={"default": BACKEND, "immediate": IMMEDIATE},
    )
    django.setup()
    for alias in settings.DATABASES:
        call_command("migrate", database=alias, verbosity=0)
    # As in a project without the outbox, unless a test asks for it.
    settings.INSTALLED_APPS = []


@pytest.fixture
def configure(monkeypatch):
    """Return a function that gives the default backend other options until the test ends."""
    monkeypatch.setattr("ddq.django_tasks.backend._shared", [])
    with contextlib.ExitStack() as stack:

        def configure(queues=BACKEND["QUEUES"], apps=(), **options):
            monkeypatch.setattr(settings, "INSTALLED_APPS", list(apps))
            backend = BACKEND | {"QUEUES": queues, "OPTIONS": options}
            stack.enter_context(override_settings(TASKS=settings.TASKS | {"default": backend}))

        yield configure


@pytest.fixture
def connect():
    """Return a function that connects a receiver until the test ends."""
    with contextlib.ExitStack() as stack:

        def connect(signal, receiver, **options):
            signal.connect(receiver, **options)
            stack.callback(signal.disconnect, receiver, **options)

        yield connect


@pytest.fixture
def sent(connect):
    """Collect the results that ddq's backend sends with each signal."""
    from ddq.django_tasks import DdqBackend

    results = {"enqueued": [], "started": [], "finished": []}
    for name, found in results.items():
        connect(
            getattr(signals, f"task_{name}"),
            lambda task_result, found=found, **_: found.append(task_result),
            sender=DdqBackend,
        )
    return results
