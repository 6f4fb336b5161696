"""The half of a Kombu channel that receives and settles messages."""

import contextlib
import os
import uuid
from queue import Empty
from typing import Any

from kombu.transport import virtual

from ddq.celery import lifetimes, worker
from ddq.celery.base import BaseTransport
from ddq.celery.publishing import PublishingChannel

PREFETCH_MAX_COUNT = 1_000
"""Stands for Celery's unlimited prefetch."""


class QoS(virtual.QoS):  # type: ignore[misc]
    """Settles leases. The helper counts them against the prefetch limit."""

    restore_at_shutdown = False

    def ack(self, delivery_tag: str) -> None:
        """Finish a message."""
        if not worker.leaves_ack_to_gate(delivery_tag):
            self.reject(delivery_tag)

    def reject(self, delivery_tag: str, requeue: bool = False) -> None:
        """Discard a message, or deliver it again."""
        self.channel.tell("settle", int(delivery_tag.rpartition(":")[2]), requeue)
        super().ack(delivery_tag)


class Channel(PublishingChannel):
    """A channel with its consumers."""

    QoS = QoS

    def __init__(self, connection: BaseTransport, **options: object) -> None:
        super().__init__(connection, **options)
        self._name = uuid.uuid4().hex
        self._topics: dict[str, str] = {}
        self._labels: dict[str, str] = {}
        """The consumers' labels, by topic and by queue; see ``BaseTransport.queues``."""

    def tell(self, *fields: object) -> None:
        """Send a frame that has no reply. A closed connection has returned its leases already."""
        feed = self._transport.feed
        if feed is not None and feed.pid == os.getpid():
            feed.send(*fields)

    def queue_bind(self, queue: str, exchange: str = "", *args: Any, **options: Any) -> None:
        """Bind a queue. A queue for replies must listen before its command is sent."""
        super().queue_bind(queue, exchange, *args, **options)
        if exchange and self._kind(exchange) == "reply":
            self._listen(queue)

    def _delete(self, queue: str, *_: object, **__: object) -> None:
        self.tell("unlisten", queue)
        self._purge(queue)

    def _get(self, queue: str, timeout: float | None = None) -> Any:  # noqa: ARG002
        fields, body = self._call(
            "take", self._transport.open_feed(), self._name, self._topic(queue)
        )
        if not fields:
            raise Empty
        return self._transport.message_of(body, *fields)

    def basic_get(self, queue: str, no_ack: bool = False, **options: object) -> Any:
        """Return a ready message, or None."""
        message = super().basic_get(queue, **options)
        if message is not None and no_ack:
            self.qos.ack(message.delivery_tag)
        return message

    def _listen(self, queue: str, label: str | None = None) -> None:
        self._call("listen", self._transport.open_feed(), queue, self._group_of(queue), label)

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Any, *args: Any, **options: Any
    ) -> None:
        """Start to deliver a queue's messages."""

        def deliver(message: Any) -> object:
            if no_ack:
                self.qos.ack(message.delivery_tag)
            return callback(message)

        super().basic_consume(queue, False, deliver, *args, **options)
        label = self._labels[queue] = uuid.uuid4().hex
        self._transport.queues[label] = queue
        if self._group_of(queue):
            self._listen(queue, label)
            return
        self._transport.open_feed()
        self._use(queue, lifetimes.of_own_results(queue))
        self._call("register_later", self._topic(queue))
        self._topics[self._topic(queue)] = label
        if worker.is_gated(self):
            self.tell("gated", self._name, worker.is_solo())
        self._subscribe()

    def basic_cancel(self, consumer_tag: str) -> None:
        """Stop the deliveries. The messages that have arrived can still be acked."""
        queue = self._tag_to_queue.get(consumer_tag)
        super().basic_cancel(consumer_tag)
        if queue is not None:
            self._transport.queues.pop(self._labels.pop(queue, ""), None)
            with contextlib.suppress(OSError):
                if self._topics.pop(self._topic(queue), None) is None:
                    self.tell("unlisten", queue)
                else:
                    self._subscribe()

    def basic_qos(self, *args: Any, **options: Any) -> None:
        """Set the number of leases that this channel may hold."""
        super().basic_qos(*args, **options)
        self._subscribe()

    def basic_recover(self, requeue: bool = False) -> None:  # noqa: ARG002
        """Deliver all messages again that have not been acked."""
        self.tell("requeue", self._name)

    def _subscribe(self) -> None:
        self.tell(
            "subscribe", self._name, self._topics, self.qos.prefetch_count or PREFETCH_MAX_COUNT
        )

    def close(self) -> None:
        """Cancel the consumers, and return the messages that have not been acked."""
        was_closed = self.closed
        super().close()
        if not was_closed:
            with contextlib.suppress(OSError):
                self.tell("requeue", self._name)
