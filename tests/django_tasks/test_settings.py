"""A mistake in TASKS is reported with its place and its remedy."""

import re
from datetime import timedelta

import pytest
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.tasks import default_task_backend
from django.test import override_settings

from ddq.client import RetryPolicy
from ddq.django_tasks import worker_apps
from ddq.django_tasks.options import OPTIONS


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"ADDRESS": "x"}, "unknown key 'ADDRESS'; use address,"),
        ({"outbox": True}, "outbox in OPTIONS has the type bool; give the alias of a database"),
        ({"outbox": "missing"}, "give an alias from DATABASES"),
        ({"on_commit": True}, "on_commit in OPTIONS has the type bool; give the alias"),
        ({"on_commit": "missing"}, "on_commit is 'missing'; give an alias from DATABASES"),
        ({"on_commit": "default", "outbox": "default"}, "remove on_commit"),
        ({"imports": "shop.jobs"}, "give a list of module names"),
        ({"queues": "mail"}, "QUEUES is 'mail'; give a list"),
        ({"queues": []}, "name each queue to run"),
        ({"topic_prefix": "shop:"}, "cannot use the topic 'shop:default'"),
        ({"timeout_s": -1}, "timeout_s"),
        ({"max_run": timedelta(0)}, "in OPTIONS, max_run is"),
        ({"tasks": {"a.b": {"max_run": 30}}}, "max_run in tasks['a.b'] has the type int"),
        ({"tasks": {"a.b": {"retry_policy": RetryPolicy(jitter=2)}}}, "jitter"),
        ({"tasks": {"a.b": {}}}, "options for 'a.b', but no such task"),
    ],
)
def test_a_wrong_setting_is_explained(options, message, configure):
    configure(**options)
    with pytest.raises(ImproperlyConfigured, match=rf"^TASKS\['default'\].*{re.escape(message)}"):
        worker_apps()


@pytest.mark.parametrize(
    ("choice", "message"),
    [
        ({"backend": "mail"}, "no backend 'mail'; give one of default, immediate"),
        ({"backend": "immediate"}, "uses ImmediateBackend; set its BACKEND"),
        ({"queue": "post"}, "no queue 'post'; add it to QUEUES, or give one of default, mail"),
    ],
)
def test_a_wrong_backend_or_queue_is_explained(choice, message):
    with pytest.raises(ImproperlyConfigured, match=message):
        worker_apps(**choice)


def test_empty_queues_allow_any_queue(configure):
    configure(queues=[])
    assert [app.topic for app in worker_apps("post")] == ["post"]


def test_the_system_check_asks_for_the_outboxs_app(configure):
    configure(outbox="default")
    with override_settings(INSTALLED_APPS=[]):
        assert [each.id for each in run_checks()] == ["ddq.E001"]
    assert run_checks() == []


@pytest.fixture
def _outbox_on_mysql(configure, monkeypatch):
    monkeypatch.setattr(connections["other"], "vendor", "mysql")
    configure(outbox="other")


def test_the_default_settings_pass_the_checks():
    assert run_checks() == []


@pytest.mark.usefixtures("_outbox_on_mysql")
def test_the_remedy_for_an_unsupported_database_works(configure):
    (warning,) = run_checks()
    assert (warning.id, warning.is_serious()) == ("ddq.W002", False)
    configure(**dict(re.findall(r'"(\w+)": "(\w+)"', warning.hint)))
    assert default_task_backend.options == {"on_commit": "other"}
    assert run_checks() == []


@pytest.mark.usefixtures("_outbox_on_mysql")
@pytest.mark.parametrize("silenced", [[], ["ddq.W002"]])
def test_a_worker_logs_a_warning_unless_it_is_silenced(silenced, caplog):
    with override_settings(SILENCED_SYSTEM_CHECKS=silenced):
        worker_apps()
    assert ("ddq.W002" in caplog.text) == (not silenced)


def test_the_manual_lists_every_option(pytestconfig):
    page = (pytestconfig.rootpath / "docs/DJANGO.md").read_text()
    table = page.partition("| Option |")[2].partition("\n\n")[0]
    assert re.findall(r"^\| `(\w+)`", table, flags=re.MULTILINE) == list(OPTIONS)
