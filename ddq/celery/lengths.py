"""The two ways in which applications read the length of a queue."""

from collections.abc import Callable, Iterator
from typing import Any, NoReturn

from amqp.protocol import queue_declare_ok_t
from kombu.exceptions import KombuError, OperationalError

from ddq.celery.settings import warn_once


class Declared(queue_declare_ok_t):  # type: ignore[misc]
    """The result of a ``queue_declare`` that is not passive. It counts when it is first read.

    Kombu declares queues before it publishes or consumes, and ignores their lengths. Those
    declarations must neither cost a request, nor fail in an outage, nor need the scope ``read``.
    """

    _size: Callable[[str], int]
    _count: int | None = None

    def __new__(cls, queue: str, size: Callable[[str], int]) -> "Declared":
        """Keep ``size``, which returns a queue's length."""
        declared: Declared = super().__new__(cls, queue, 0, 0)
        declared._size = size
        return declared

    @property
    def message_count(self) -> int:
        """The number of ready messages."""
        if self._count is None:
            try:
                self._count = self._size(self.queue)
            except OperationalError:
                raise
            except KombuError as error:
                # A publisher may unpack the result only for the queue's name.
                warn_once(f"queue_declare reports 0 for the length of {self.queue}: {error}")
                self._count = 0
        return self._count

    def _plain(self) -> Any:
        return queue_declare_ok_t(self.queue, self.message_count, self.consumer_count)

    def __iter__(self) -> Iterator[Any]:
        try:
            fields: tuple[Any, ...] = self._plain()
            return iter(fields)
        except OperationalError as error:
            # As above: the name must be readable in an outage too.
            warn_once(f"queue_declare reports 0 for the length of {self.queue}: {error}")
            return iter((self.queue, 0, self.consumer_count))

    def __getitem__(self, index: Any) -> Any:
        return self.queue if index == 0 else self._plain()[index]

    def __eq__(self, other: object) -> bool:
        return bool(self._plain() == other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self._plain())

    def __repr__(self) -> str:
        return repr(self._plain())

    def __reduce__(self) -> tuple[Any, ...]:
        return queue_declare_ok_t, tuple(self)

    def _replace(self, **changes: object) -> Any:
        return self._plain()._replace(**changes)


class RedisCommandError(KombuError, OSError):  # type: ignore[misc]
    """A command of ``channel.client`` has failed. Checks of a broker commonly catch OSError."""


class RedisClient:
    """Stands where Kombu's channel for Redis has its client, and has only ``llen``."""

    def __init__(self, size: Callable[[str], int]) -> None:
        self._size = size

    def llen(self, name: str | bytes) -> int:
        """Return the number of a queue's ready messages.

        The plain name counts all priorities. A name with Kombu's suffix for a priority is that of
        no queue and counts none, so the sum over the priorities is right too.
        """
        try:
            return self._size(name.decode() if isinstance(name, bytes) else name)
        except KombuError as error:
            raise RedisCommandError(f"cannot read the length of {name!r}: {error}") from error

    def __getattr__(self, name: str) -> Callable[..., NoReturn]:
        if name.startswith("_"):
            raise AttributeError(name)

        def reject(*_: object, **__: object) -> NoReturn:
            raise RedisCommandError(
                f"channel.client.{name}() needs Redis, but the broker is ddq, which offers only "
                "llen(queue); give this code a Redis connection of its own"
            )

        return reject
