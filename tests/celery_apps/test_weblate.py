"""Weblate mails an announcement to 100 watchers, and reports the state of its queues."""

import pytest

from tests.celery_apps.packages import install

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

SETTINGS = """
from weblate.settings_example import *

CELERY_BROKER_URL = "{site.broker_url}"
CELERY_BROKER_TRANSPORT = "ddq.celery:Transport"
CELERY_RESULT_BACKEND = "{site.redis_url}/0"

# With either, Weblate asks the internet for its newest version.
DEBUG = BACKGROUND_ADMIN_CHECKS = False
SECRET_KEY = "only for this test"
SITE_DOMAIN = OTP_WEBAUTHN_RP_ID = "weblate.test"
OTP_WEBAUTHN_ALLOWED_ORIGINS = ["https://weblate.test"]
DATA_DIR = "{site.folder}/data"
CACHE_DIR = DATA_DIR + "/cache"
MEDIA_ROOT = DATA_DIR + "/media"
STATIC_ROOT = CACHE_DIR + "/static"
DATABASES["default"].update(HOST="{PGHOST}", USER="{PGUSER}", NAME="{PGDATABASE}")
CACHES["default"]["LOCATION"] = "{site.redis_url}/1"
CACHES["avatar"]["LOCATION"] = CACHE_DIR + "/avatar"
EMAIL_HOST, EMAIL_PORT = "127.0.0.1", {site.smtp_port}
ENABLE_AVATARS = WEBSITE_ALERTS_ENABLED = False
"""
ANNOUNCE = """
import django; django.setup()
from django.test import Client
from weblate.auth.models import User
from weblate.trans.models import Project

project = Project.objects.create(name="Atlas", slug="atlas")
for n in range(100):
    User.objects.create_user(f"user{n}", f"user{n}@weblate.test").profile.watched.add(project)
admin = User.objects.create_user("boss", "boss@weblate.test", is_superuser=True)
api = Client(headers={"Authorization": f"Token {admin.auth_token.key}"})
announcement = {"message": "The strings are frozen", "notify": True}
reply = api.post("/api/projects/atlas/announcements/", announcement, "application/json")
assert reply.status_code == 201, reply.content
answer = api.get("/api/metrics/").json()["celery_queues"]
"""
# Not `weblate check --deploy`, which also asks for the newest version.
CHECK_HEALTH = """
import django; django.setup()
from weblate.utils.apps import check_celery
from weblate.utils.celery import get_queue_stats

queues = get_queue_stats()
answer = [queues, [error.id for error in check_celery(app_configs=None, databases=None)]]
"""
QUEUES = ["backup", "celery", "memory", "notify", "translate"]


@pytest.fixture
def packages():
    return install(
        "weblate==2026.10.1",
        conda=["python=3.13", "git>=2.46"],
        beside=["psycopg[binary]"],
        without=["borgbackup"],
    )


def test_an_announcement_reaches_all_watchers(site):
    settings = SETTINGS.format(site=site, **site.postgres.environment)
    (site.folder / "settings.py").write_text(settings)
    site.env["DJANGO_SETTINGS_MODULE"] = "settings"
    site.migrate("weblate", "migrate")
    site.start_mail_server()

    lengths = site.python(ANNOUNCE)
    topics = {topic.name for topic in site.client.list_topics()}
    waiting = {q: site.counts(q).enqueued if f"site.{q}" in topics else 0 for q in QUEUES}
    assert waiting["notify"] > 0

    flags = "--concurrency=2", "--loglevel=info", f"--queues={','.join(QUEUES)}"
    worker = site.start("celery", "--app=weblate.utils", "worker", *flags)
    site.until(lambda: site.mail_count() >= 100)
    assert lengths == waiting
    assert site.python(CHECK_HEALTH) == [dict.fromkeys(QUEUES, 0), []]
    site.stop(worker)
    watchers = sorted(f"user{n}@weblate.test" for n in range(100))
    assert site.recipients("The strings are frozen") == watchers
