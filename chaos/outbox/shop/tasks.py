"""The App that ``ddq work`` runs."""

import time
from pathlib import Path

import msgspec
from django.conf import settings
from django.db.backends.signals import connection_created

from chaos.outbox.evidence import EVENTS_FILE, TOPIC, HandlerRun, Request
from chaos.outbox.shop.failpoints import watch_relay
from chaos.outbox.shop.models import Change
from ddq.app import App, current_job
from ddq.outbox.django import DjangoOutbox

app = App(TOPIC, outbox=DjangoOutbox() if settings.HAS_OUTBOX else None)
connection_created.connect(watch_relay)


@app.task
def handle(request: str, duration_s: float) -> None:
    """Log the run, and hold the lease for a while."""
    at_ms, job = int(time.time() * 1_000), current_job()
    is_visible = Change.objects.filter(request=request).exists()
    expiry = job.lease.expire_time
    expire_ms = int(expiry.timestamp() * 1_000) if expiry else 0
    log(HandlerRun(request, job.lease.task.incarnation, job.attempt, at_ms, is_visible, expire_ms))
    time.sleep(duration_s)


def log(event: Request | HandlerRun) -> None:
    """Append a line with one write, so that the lines of several processes do not mix."""
    with Path(EVENTS_FILE).open("ab", buffering=0) as file:
        file.write(msgspec.json.encode(event) + b"\n")
