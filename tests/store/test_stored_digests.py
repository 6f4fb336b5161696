"""A stored digest may or may not cover the headers of a trace."""

import pytest

from ddq.server.services.decode import TaskReader
from ddq.store.schema.codec import content_digest
from ddq.store.schema.records import pack_headers
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.support.queue import call

TRACE = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01", "tracestate": "a=b"}


@pytest.mark.parametrize("digested", [TRACE, {}])
async def test_a_retry_is_recognized_with_or_without_the_trace_in_the_digest(queue, digested):
    def task(payload):
        spec = {"id": "a", "payload": payload, "headers": TRACE}
        reader = TaskReader(queue.clock, queue.store.entropy)
        return reader.new_task(pb.EnqueueRequest(topic="jobs", task=spec))

    async def enqueue(task):
        return (await queue.store.jobs.enqueue("jobs", [task], call()))[0]

    stored = content_digest(b"jobs", b"x", pack_headers(digested), b"", b"", b"")
    assert (await enqueue(task(b"x")._replace(digest=stored))).value.created
    assert not (await enqueue(task(b"x"))).value.created
    await queue.cancel("a")
    assert "same_content" in (await enqueue(task(b"x"))).error.metadata
    assert "same_content" not in (await enqueue(task(b"y"))).error.metadata
