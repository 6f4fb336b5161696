"""A server that follows a script, and a clock that moves only during sleeps."""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import grpc
import grpc.aio
from google.protobuf.any_pb2 import Any as AnyMessage
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from google.rpc import error_details_pb2, status_pb2
from grpc_status import rpc_status

from ddq.errors import DOMAIN, DdqError, InvalidArgument
from ddq.server import validation
from ddq.server.services import decode
from ddq.server.status import to_status
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb2
from ddq.v1 import delay_queue_admin_service_pb2_grpc as admin_grpc
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import delay_queue_service_pb2_grpc as queue_grpc
from ddq.v1 import topic_pb2

Step = Message | status_pb2.Status | grpc.StatusCode | Callable[[Any], Awaitable[Message]]


def refusal(
    kind: type[DdqError],
    *,
    retry_delay_s: float | None = None,
    reason: str | None = None,
    **metadata: str,
) -> status_pb2.Status:
    """The status that a server sends for an error of the tree."""
    status = status_pb2.Status(code=kind.code.value[0], message=f"because {kind.__name__}")
    info = error_details_pb2.ErrorInfo(
        reason=reason or kind.reason, domain=DOMAIN, metadata={"topic": "mail", **metadata}
    )
    details: list[Message] = [info]
    if retry_delay_s is not None:
        delay = Duration()
        delay.FromNanoseconds(int(retry_delay_s * 1e9))
        details.append(error_details_pb2.RetryInfo(retry_delay=delay))
    for detail in details:
        packed = AnyMessage()
        packed.Pack(detail)
        status.details.append(packed)
    return status


_READERS = {
    "BatchAck": decode.settlement,
    "BatchNack": decode.nack_item,
    "BatchExtend": decode.extension,
    "BatchRelease": decode.settlement,
    "BatchSnooze": decode.snooze_item,
}


def check_request(method: str, request: Any) -> None:
    """Raises InvalidArgument for a batch of leases that the server's own decoder rejects."""
    decode.many(request, _READERS[method])


def check_batch(request: Any) -> None:
    """Raises InvalidArgument for a batch that is empty, too long, or has an id twice."""
    problems = validation.Problems()
    if validation.batch_size(problems, request.items, "items"):
        ids = [getattr(item, "task", item).id for item in request.items]
        validation.unique_ids(problems, ids, "items")
    problems.raise_if_any()


class FakeServer:
    """Answers each RPC with the steps of its script in order; the last one stays.

    A message is the answer, a Status of ours an error with details, a bare code one from the
    transport: the effect may have happened and the reply was lost. A function makes one of the
    first two from the request. A batch that a server rejects as a whole is rejected here too.
    """

    def __init__(self) -> None:
        self.script: dict[str, list[Step]] = defaultdict(list)
        # Deleting a topic begins with a look at which one has the name.
        self.script["GetTopic"] = [admin_pb2.GetTopicResponse(topic=topic_pb2.Topic(uid=b"u" * 16))]
        self.requests: dict[str, list[Any]] = defaultdict(list)
        self.address = ""
        self._streams: list[tuple[Any, asyncio.Lock]] = []

    def __getattr__(self, name: str) -> Callable[[Any, Any], Awaitable[Message]]:
        if name.startswith("_"):
            raise AttributeError(name)

        async def handle(request: Any, context: Any) -> Message:
            self.requests[name].append(request)
            if name.startswith("Batch") and name != "BatchGetTask":
                try:
                    check_batch(request)
                except InvalidArgument as error:
                    await context.abort_with_status(rpc_status.to_status(to_status(error)))
            steps = self.script[name]
            step = steps.pop(0) if len(steps) > 1 else steps[0]
            if isinstance(step, status_pb2.Status):
                await context.abort_with_status(rpc_status.to_status(step))
            if isinstance(step, grpc.StatusCode):
                await context.abort(step, "the transport failed")
            if callable(step):
                reply = await step(request)
                if isinstance(reply, status_pb2.Status):
                    await context.abort_with_status(rpc_status.to_status(reply))
                return reply
            assert isinstance(step, Message)
            return step

        return handle

    async def StreamCalls(self, requests: AsyncIterator[Any], context: Any) -> None:  # noqa: N802
        """Answers what a stream carries by the same scripts."""
        writing = asyncio.Lock()
        await context.write(pb.StreamCallsResponse(accepted=True))
        self._streams.append((context, writing))
        async with asyncio.TaskGroup() as calls:
            async for request in requests:
                calls.create_task(self._carried(request, context, writing))
        self._streams.remove((context, writing))

    async def drain(self) -> None:
        """Asks the clients to leave their streams."""
        for context, writing in self._streams:
            async with writing:
                await context.write(pb.StreamCallsResponse(draining=True))

    async def _carried(
        self, request: pb.StreamCallsRequest, context: Any, writing: asyncio.Lock
    ) -> None:
        method = pb.DESCRIPTOR.services_by_name["DelayQueueService"].methods_by_name[request.method]
        response = pb.StreamCallsResponse(number=request.number)
        message = GetMessageClass(method.input_type).FromString(request.request)
        try:
            reply = await getattr(self, request.method)(message, CarriedContext())
            response.response = reply.SerializeToString()
        except CallEnded as ended:
            response.status.CopyFrom(ended.status)
        async with writing:
            await context.write(response)


class CallEnded(Exception):  # noqa: N818 - it is none
    """A carried call ends with a status."""

    def __init__(self, status: status_pb2.Status) -> None:
        super().__init__()
        self.status = status


class CarriedContext:
    """What handlers use of gRPC's context."""

    async def abort_with_status(self, status: Any) -> None:
        ((_, details),) = status.trailing_metadata
        raise CallEnded(status_pb2.Status.FromString(details))

    async def abort(self, code: grpc.StatusCode, message: str) -> None:
        raise CallEnded(status_pb2.Status(code=code.value[0], message=message))


@contextlib.asynccontextmanager
async def serving(fake: FakeServer | None = None) -> AsyncIterator[FakeServer]:
    """A fake server on a free port."""
    fake = fake or FakeServer()
    server = grpc.aio.server()
    queue_grpc.add_DelayQueueServiceServicer_to_server(fake, server)  # type: ignore[arg-type]
    admin_grpc.add_DelayQueueAdminServiceServicer_to_server(fake, server)  # type: ignore[arg-type]
    fake.address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    try:
        yield fake
    finally:
        await server.stop(grace=None)


class FakeTiming:
    """Time that passes only in sleep."""

    def __init__(self) -> None:
        self.now_s = 1_000.0
        self.sleeps_s: list[float] = []

    def wall_ms(self) -> int:
        return 1_700_000_000_000 + int(self.now_s * 1_000)

    def monotonic_s(self) -> float:
        return self.now_s

    async def sleep(self, delay_s: float) -> None:
        self.sleeps_s.append(delay_s)
        self.now_s += delay_s
        await asyncio.sleep(0)
