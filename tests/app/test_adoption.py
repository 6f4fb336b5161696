"""The parent of --processes keeps the leases that its children hand over."""

import asyncio
import math
import signal
from datetime import timedelta
from unittest import mock

import pytest

from ddq.client import Client, TaskState
from ddq.processes.work.adoption import Adoption


@pytest.mark.parametrize("has_expired", [False, True])
async def test_the_lease_is_extended_or_the_child_is_killed(ddq_queue, monkeypatch, has_expired):
    async def extend(*args, real=Client.extend, **options):
        extended = await real(*args, **options)
        gone.set()
        return extended

    monkeypatch.setattr(Client, "extend", extend)
    client, gone, child = ddq_queue.client, asyncio.Event(), mock.Mock(number=1)
    child.signal.side_effect = lambda _: gone.set()
    client.enqueue("mail", task_id="a")
    (lease,) = client.retrieve("mail", wait=timedelta(seconds=30))
    terms = lease.token.hex(), 30, 0 if has_expired else math.inf
    await Adoption(client.client.address, {}, "mail", "a", *terms, None).keep(child, gone)
    assert child.signal.call_args_list == [mock.call(signal.SIGKILL)] * has_expired
    task = client.get_task("mail", "a")
    assert (task.state, task.attempt) == (TaskState.READY, 0)
