"""Django's system checks for one entry of ``TASKS``."""

from collections.abc import Iterator, Mapping
from typing import Any

from django.apps import apps
from django.core import checks
from django.db import connections

from ddq.outbox.database import now_ms_sql


def check_backend(alias: str, options: Mapping[str, Any]) -> Iterator[checks.CheckMessage]:
    """Yield the problems of a backend's ``OPTIONS``, without connecting to a database."""
    if "outbox" not in options and options.get("on_commit") is None:
        yield checks.Warning(
            f"TASKS[{alias!r}] sends each task at once, so a task that is enqueued in a "
            "transaction can run before the commit, or after a rollback.",
            hint='Add "outbox": "default" to its OPTIONS on PostgreSQL or SQLite, or "on_commit": '
            '"default" on another database. To keep sending at once, add "outbox": None.',
            id="ddq.W001",
        )
    if (database := options.get("outbox")) is None:
        return
    if not apps.is_installed("ddq.outbox.django"):
        yield checks.Error(
            f"TASKS[{alias!r}] has an outbox, but the outbox's app is not installed.",
            hint='Add "ddq.outbox.django" to INSTALLED_APPS, and run `manage.py migrate`.',
            id="ddq.E001",
        )
    vendor = connections[database].vendor
    try:
        now_ms_sql(vendor)
    except ValueError:
        yield checks.Warning(
            f"TASKS[{alias!r}] cannot enqueue: an outbox needs PostgreSQL or SQLite, but the "
            f"database {database!r} is {vendor}.",
            hint=f'Replace the option outbox with "on_commit": "{database}".',
            id="ddq.W002",
        )
