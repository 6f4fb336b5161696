"""Check whether an entry of ``TASKS`` can use the outbox."""

from collections.abc import Iterator

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.db import DEFAULT_DB_ALIAS, connections, router

from ddq.outbox.database import now_ms_sql
from ddq.outbox.django.apps import OutboxConfig


def check_backend(alias: str, database: str | None) -> Iterator[checks.CheckMessage]:
    """Yield the problems of a backend's option ``outbox``, without connecting to the database."""
    if database is None:
        return
    if not apps.is_installed(OutboxConfig.name):
        yield checks.Error(
            f"TASKS[{alias!r}] has an outbox, but the outbox's app is not installed.",
            hint='Add "ddq.outbox.django" to INSTALLED_APPS, and run `manage.py migrate`.',
            id="ddq.E001",
        )
    if not _supports_outbox(database):
        yield checks.Warning(
            f"TASKS[{alias!r}] cannot enqueue: an outbox needs PostgreSQL or SQLite, but the "
            f"database {database!r} is {connections[database].vendor}.",
            hint=f'Replace the option outbox with "on_commit": "{database}".',
            id="ddq.W002",
        )


def default_has_outbox() -> bool:
    """Return whether ``manage.py migrate`` creates a usable outbox in the default database."""
    # A module can ask for a queue's App before Django's registry of apps is ready.
    names = {OutboxConfig.name, f"{OutboxConfig.__module__}.{OutboxConfig.__name__}"}
    return (
        not names.isdisjoint(settings.INSTALLED_APPS)
        and _supports_outbox(DEFAULT_DB_ALIAS)
        and router.allow_migrate(DEFAULT_DB_ALIAS, OutboxConfig.label, model_name="row")
    )


def _supports_outbox(database: str) -> bool:
    try:
        now_ms_sql(connections[database].vendor)
    except ValueError:
        return False
    return True
