"""Without Django 6, the backend says what it needs. `make test-django` tests the backend itself."""

import importlib
import sys

import pytest

from ddq.cli.common.exits import UsageError
from ddq.cli.work.load_app import import_app


@pytest.mark.parametrize("missing", ["django", "django.tasks"])
def test_the_import_and_the_command_ask_for_django_6(missing, monkeypatch):
    monkeypatch.setitem(sys.modules, missing, None)
    monkeypatch.setattr(sys, "path", [*sys.path])
    with pytest.raises(ImportError, match="needs Django 6"):
        importlib.import_module("ddq.django_tasks")
    with pytest.raises(UsageError, match="needs Django 6"):
        import_app("django.tasks:default")
