"""A backend for ``django.tasks``, which needs Django 6. docs/DJANGO.md describes its settings."""

from importlib.util import find_spec

if find_spec("django") is None or find_spec("django.tasks") is None:
    raise ImportError(
        "the backend for django.tasks needs Django 6; run "
        'pip install "django>=6", or declare the tasks with ddq.app.App'
    )

from ddq.django_tasks.backend import DdqBackend, queue_app, worker_apps

__all__ = ["DdqBackend", "queue_app", "worker_apps"]
