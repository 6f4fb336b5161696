"""The methods about workers."""

from __future__ import annotations

__lazy_modules__ = ["ddq.client.worker_types"]

from datetime import UTC

from ddq.client.codec import tasks as convert
from ddq.client.rpc import methods
from ddq.client.rpc.call import ATTEMPT_MIN_S, Invoker
from ddq.client.rpc.status import AttemptFailedError
from ddq.client.worker_types import HeldTask, WorkerInfo, WorkerList
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb
from ddq.v1 import delay_queue_service_pb2 as pb

_REPORT_WORKER = methods.Rpc("ReportWorker", pb.ReportWorkerResponse)


class WorkerCalls(Invoker):
    """The Client methods about workers."""

    async def report_worker(
        self, report: pb.ReportWorkerRequest, *, timeout_s: float | None = None
    ) -> None:
        """Tell the server that a worker is alive. Worker does this; see the RPC ReportWorker.

        The call is neither retried nor traced, and its failure does not replace the connection.

        Raises:
            InvalidArgument, TransportError
        """
        connection, span_s = self._connection, self._span_s(timeout_s)
        connection.is_of_worker = True
        try:
            left_s = max(ATTEMPT_MIN_S, span_s - await connection.ready(span_s))
            await connection.call(_REPORT_WORKER, report, left_s, self._metadata())
        except AttemptFailedError as attempt:
            raise attempt.failure.error from None
        self._route.has_worked = True

    async def list_workers(
        self, topic: str, *, limit: int = 0, timeout_s: float | None = None
    ) -> WorkerList:
        """Return the workers of a topic, across all servers.

        The list can be 10 s old. The topic need not exist, because a worker may wait for it.

        Args:
            limit: the maximum number of workers, up to 1,000. 0 means 1,000.

        Raises:
            InvalidArgument, TransportError
        """
        request = admin_pb.ListWorkersRequest(
            topic=convert.text("topic", topic), limit=convert.uint("limit", limit, bits=32)
        )
        reply = await self._call(methods.LIST_WORKERS, topic, request, self._deadline(timeout_s))
        return worker_list(reply)

    async def awaited_topics(self, *, timeout_s: float | None = None) -> list[str]:
        """Return up to 1,000 names that have workers but no topic, in order.

        Such a topic is misspelled, or has not been created yet.

        Raises:
            TransportError
        """
        request = admin_pb.ListTopicsRequest(page_size=1, with_awaited_topics=True)
        reply = await self._call(methods.LIST_TOPICS, "topics", request, self._deadline(timeout_s))
        return list(reply.awaited_topics)


def worker_list(reply: admin_pb.ListWorkersResponse) -> WorkerList:
    """Decode the workers of a topic."""
    workers = tuple(map(_worker, reply.workers))
    return WorkerList(workers, reply.truncated, reply.list_time.ToDatetime(UTC))


def _worker(message: admin_pb.WorkerInfo) -> WorkerInfo:
    return WorkerInfo(
        id=message.id,
        name=message.name,
        address=message.address,
        library=message.library,
        library_version=message.library_version,
        slots=message.slots or None,
        busy_slots=message.busy_slots if message.HasField("busy_slots") else None,
        full=message.full,
        draining=message.draining,
        last_seen_time=message.last_seen_time.ToDatetime(UTC),
        gone=message.gone,
        tasks=tuple(HeldTask(task.id, task.since_time.ToDatetime(UTC)) for task in message.tasks),
    )
