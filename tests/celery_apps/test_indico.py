"""Indico sends an event's reminder, although the mail server is down and the worker is killed.

Indico has its own classes for Celery's application and tasks, and pickles the arguments.
"""

import pytest

from tests.celery_apps.packages import install

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

SETTINGS = """
CELERY_BROKER = "{site.broker_url}"
CELERY_CONFIG = dict(broker_transport="ddq.celery:Transport")
CELERY_RESULT_BACKEND = "{site.redis_url}/0"

REDIS_CACHE_URL = "{site.redis_url}/1"
SQLALCHEMY_DATABASE_URI = "{database}"
SMTP_SERVER = ("127.0.0.1", {site.smtp_port})
SECRET_KEY = b"only for this test, and long enough"
BASE_URL = "http://indico.test"
NO_REPLY_EMAIL = SUPPORT_EMAIL = "office@indico.test"
CACHE_DIR = TEMP_DIR = LOG_DIR = "{site.folder}"
STORAGE_BACKENDS = dict(default="fs:{site.folder}")
COMMUNITY_HUB_URL = SYSTEM_NOTICES_URL = None
"""
OPEN = """
from indico.web.flask.app import make_app
make_app().app_context().push()
from indico.core.db import db
"""
ADD_REMINDER = """
from indico.modules.categories import Category
from indico.modules.events.models.events import Event, EventType
from indico.modules.events.reminders.models.reminders import EventReminder, ReminderType
from indico.modules.users import User
from indico.util.date_time import now_utc

user, category, now = User.get_system_user(), Category.get_root(), now_utc()
event = Event(
    creator=user, category=category, title="Colloquium", type_=EventType.meeting,
    start_dt=now, end_dt=now, timezone="UTC", acl_entries=set(),
)
EventReminder(
    event=event, creator=user, scheduled_dt=now, reminder_type=ReminderType.standard,
    recipients=[f"guest{n}@indico.test" for n in range(20)], reply_to_address="",
    message="Bring your slides",
)
db.session.commit()
"""
READ_STATES = """
from indico.modules.logs.models.entries import EventLogEntry

answer = [entry.data["state"] for entry in EventLogEntry.query.filter_by(type="email")]
"""


@pytest.fixture
def packages():
    return install(
        "indico==3.3.14",
        conda=["python=3.12", "pango"],
        beside=["psycopg2-binary"],
        without=["psycopg2"],
    )


def test_a_reminder_outlasts_the_mail_server_and_the_worker(site):
    settings = SETTINGS.format(site=site, database=site.postgres.url("psycopg2"))
    (site.folder / "indico.conf").write_text(settings)
    site.env["INDICO_CONFIG"] = str(site.folder / "indico.conf")
    site.psql("--command", "CREATE EXTENSION unaccent; CREATE EXTENSION pg_trgm")
    site.run("indico", "db", "prepare")
    site.python(OPEN + ADD_REMINDER)
    # Instead of beat, which would run all other periodic tasks too.
    site.run("indico", "celery", "call", "event_reminders")

    command = "indico", "celery", "worker", "--concurrency=2", "--loglevel=info"
    worker = site.start(*command)
    # Each mail fails, and its retry waits for 30 s or more. A new task is briefly scheduled too.
    site.until(lambda: site.counts("celery").succeeded > 20)
    site.until(lambda: site.counts("celery").scheduled == 20)
    site.kill(worker)

    site.start_mail_server()
    worker = site.start(*command)
    site.until(lambda: site.mail_count() >= 20)
    site.stop(worker)
    guests = sorted(f"guest{n}@indico.test" for n in range(20))
    assert site.recipients("Bring your slides") == guests
    assert site.python(OPEN + READ_STATES) == ["sent"] * 20
