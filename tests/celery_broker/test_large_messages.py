"""A message that would not fit is compressed, and no other message is changed."""

import json
import random
import sys
from datetime import UTC, datetime, timedelta

import pytest
from kombu import Connection
from kombu.exceptions import OperationalError
from kombu.transport import virtual

from ddq.client import TaskState
from ddq.config import LIMITS
from tests.celery_broker.site import until

LARGE = "Grüße " * 300_000
TOMORROW = datetime.now(UTC) + timedelta(days=1)
RETRYING = """
from tests.celery_broker.shop import app

@app.task(name="twice", bind=True)
def twice(self, text):
    if not self.request.retries:
        raise self.retry(args=[str(len(text))], countdown=0)
    return text

app.worker_main(["worker", "--pool", "solo"])
"""


def read(payload):
    """Decode a payload as Kombu does, without ddq's channel."""
    with Connection("memory://") as connection:
        return virtual.Message(json.loads(payload)["message"], connection.channel())


def stored(site, state=TaskState.READY):
    until(lambda: state is TaskState.SCHEDULED or not site.counts().scheduled)
    return [each.payload for each in site.client.list_tasks(site.topic, state, with_payload=True)]


def test_compression_begins_at_the_servers_limit(site):
    with Connection(site.url) as connection:
        producer = connection.Producer(routing_key="celery")
        producer.publish("")
        room = (LIMITS.payload_max_bytes - len(stored(site)[0])) // 4 * 3
        for size in (room, room + 1):
            producer.publish("x" * size)
    found = {len(each.body): each.headers for each in map(read, stored(site))}
    assert found == {0: {}, room: {}, room + 1: {"compression": "application/x-gzip"}}


@pytest.mark.parametrize("serializer", ["json", "pickle", None])
@pytest.mark.parametrize("compression", [None, "bzip2"])
def test_the_receiver_gets_the_body_and_the_sender_keeps_its_headers(site, serializer, compression):
    body = LARGE if serializer else random.Random(1).randbytes(1_000) * 2_000
    headers = {"tenant": "a"}
    with Connection(site.url) as connection:
        options = {"serializer": serializer, "compression": compression, "headers": headers}
        connection.Producer().publish(body, "celery", **options)
    (message,) = map(read, stored(site))
    message.accept = {message.content_type}
    assert message.payload == body
    method = "application/x-bz2" if compression else "application/x-gzip"
    assert message.headers == {"tenant": "a", "compression": method}
    assert ("compression" in headers) == bool(compression)


def test_a_retry_of_a_large_publish_adds_no_second_task(site, route):
    app = site.publisher(route.url, broker_transport_options={"timeout_s": 2})
    app.send_task("note")
    route.swallows = True
    with pytest.raises(OperationalError):
        app.send_task("note", [LARGE], task_id="a", eta=TOMORROW)
    route.swallows = False
    site.client.run(route.cut())
    app.send_task("note", [LARGE], task_id="a", eta=TOMORROW)
    assert [read(each).payload[0] for each in stored(site, TaskState.SCHEDULED)] == [[LARGE]]


def test_a_worker_retries_a_large_task_and_records_a_revoked_one(site):
    retried, revoked = site.send("twice", LARGE), site.send("twice", LARGE, eta=TOMORROW)
    revoked.revoke()
    site.start(sys.executable, "-c", RETRYING)
    assert [site.state(retried), site.state(revoked)] == ["SUCCESS", "REVOKED"]
    assert retried.result == str(len(LARGE))
