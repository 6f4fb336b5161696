"""The manual's way from Redis to ddq and back, with a timer pending."""

import json
import re
from datetime import UTC, datetime, timedelta

import pytest

from ddq.client import TaskState
from tests.celery_broker.site import until
from tools.repo import ROOT

pytestmark = pytest.mark.long


def from_manual(name):
    text, names = (ROOT / "docs/CELERY.md").read_text(), {}
    exec(re.search(rf"<!-- tested: {name} -->\n```python\n(.*?)```", text, re.DOTALL)[1], names)  # noqa: S102
    return names


def test_timers_move_to_ddq_and_back(site, store_server, ddq_address):
    move, redis = from_manual("move")["move"], f"redis+socket://{store_server.socket_path}"
    eta = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    old = site.worker(url=redis, broker_transport=None)
    with site.publisher(redis, broker_transport=None).connection() as connection:
        timer = site.send("note", "later", eta=eta, connection=connection)
    until(lambda: timer.id in site.log)
    old.terminate()
    old.wait()

    assert move(site.app, redis, site.url, ["celery"]) == 1
    (task,) = site.client.list_tasks(site.topic, TaskState.SCHEDULED)
    assert (task.key, task.due_time, store_server.sync.llen("celery")) == (timer.id, eta, 0)

    from_manual("release")["release_timers"](ddq_address, site.topic)
    assert move(site.app, site.url, redis, ["celery"]) == 1
    (headers,) = (json.loads(each)["headers"] for each in store_server.sync.lrange("celery", 0, -1))
    assert (headers["id"], datetime.fromisoformat(headers["eta"])) == (timer.id, eta)
    assert site.counts().succeeded == 1
