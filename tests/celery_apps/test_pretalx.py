"""pretalx, which has no setting for Celery's transport, starts and sends its outbox."""

import pytest

from tests.celery_apps.packages import install

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

SEND_OUTBOX = """
import django; django.setup()
from datetime import date
from django.test import Client
from django_scopes import scopes_disabled
from pretalx.event.domain.event import create_event
from pretalx.event.domain.organiser import create_organiser_with_team
from pretalx.person.models import User

with scopes_disabled():
    admin = User.objects.create_user(email="boss@pretalx.test", is_administrator=True)
    organiser, _ = create_organiser_with_team(name="Club", slug="club", users=[admin])
    days = {"date_from": date.today(), "date_to": date.today()}
    event = create_event(
        organiser=organiser, locales=["en"], name="Conf", slug="conf", email=admin.email, **days
    )
    for n in range(20):
        event.queued_mails.create(to=f"speaker{n}@pretalx.test", subject="Hi", text="You are in")
browser = Client(headers={"Host": "localhost"})
browser.force_login(admin)
reply = browser.post("/orga/event/conf/mails/outbox/send")
assert "async_id" in reply.headers["Location"], reply
"""
READ_STATES = """
import django; django.setup()
from django_scopes import scopes_disabled
from pretalx.mail.models import QueuedMail

with scopes_disabled():
    answer = [mail.state for mail in QueuedMail.objects.all()]
"""


@pytest.fixture
def packages():
    return install("pretalx==2026.2.1", conda=["python=3.13"], beside=["psycopg[binary]"])


def test_the_outbox_is_sent(site):
    database = site.postgres.environment
    site.env |= {
        "CELERY_LOADER": "ddq.celery:Loader",
        "PRETALX_CELERY_BROKER": site.broker_url,
        "PRETALX_CELERY_BACKEND": f"{site.redis_url}/0",
        "PRETALX_REDIS": f"{site.redis_url}/1",
        "PRETALX_CONFIG_FILE": "/dev/null",
        "PRETALX_DATA_DIR": str(site.folder / "data"),
        "PRETALX_DB_TYPE": "postgresql",
        "PRETALX_DB_HOST": database["PGHOST"],
        "PRETALX_DB_USER": database["PGUSER"],
        "PRETALX_DB_NAME": database["PGDATABASE"],
        "PRETALX_MAIL_HOST": "127.0.0.1",
        "PRETALX_MAIL_PORT": str(site.smtp_port),
        "DJANGO_SETTINGS_MODULE": "pretalx.settings",
    }
    # One of the checks reads the queue's length, with a command of Redis.
    assert "no issues" in site.run("python", "-m", "pretalx", "check")
    site.migrate("python", "-m", "pretalx", "migrate")
    site.start_mail_server()

    site.python(SEND_OUTBOX)
    assert site.counts("celery").enqueued == 1

    flags = "--concurrency=2", "--loglevel=info"
    worker = site.start("celery", "--app=pretalx.celery_app", "worker", *flags)
    site.until(lambda: site.mail_count() >= 20)
    site.stop(worker)
    assert site.recipients("You are in") == sorted(f"speaker{n}@pretalx.test" for n in range(20))
    assert site.python(READ_STATES) == ["sent"] * 20
