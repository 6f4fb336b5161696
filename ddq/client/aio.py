"""The client for asyncio."""

from __future__ import annotations

from types import TracebackType

from ddq.client.api.results import ResultCalls
from ddq.client.api.streams import StreamCalls
from ddq.client.api.topics import TopicCalls
from ddq.client.api.workers import WorkerCalls


class Client(StreamCalls, ResultCalls, TopicCalls, WorkerCalls):
    """An asyncio client with one connection to a ddq server.

    Any number of coroutines can share a client, in the event loop that created it::

        async with Client("127.0.0.1:50051") as client:
            await client.enqueue("mail", b"hello", delay=timedelta(seconds=90))

    Close the client before its event loop ends. Otherwise gRPC may log "Event loop is closed" in
    another loop of the process.

    The client retries a request until it succeeds, fails permanently or times out. Retries use the
    same ids, so they have no second effect. A write raises OutcomeUnknown if it may or may not have
    taken effect; after any other DdqError it has had no effect. An argument of the wrong type
    raises TypeError before anything is sent.

    Args:
        address: ``host:port`` of a ddq server, or any gRPC target.
        timeout_s: the default timeout of a request, including its retries. The ``timeout_s`` of a
            method overrides it. A method that sends several requests applies it to each.
        access: TLS and token settings. The default is plaintext with no token.
        credentials: gRPC channel credentials to use instead of the TLS settings of ``access``.
        timing, entropy, backoff: replace the clock, the random source and the retry delays in
            tests.

    Attributes:
        worker_id: sent with each request for tasks; set it if you call ``report_worker``.

    Raises:
        AccessError: the settings in ``access`` are invalid, or their files cannot be read.
    """

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()
