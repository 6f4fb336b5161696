"""The Kombu transport. It turns each of Kombu's calls into a call to the helper process."""

import contextlib
import os
import time
import uuid
from datetime import datetime
from queue import Empty
from typing import Any

from amqp.protocol import queue_declare_ok_t
from celery import current_app
from kombu import serialization
from kombu.exceptions import ChannelError, KombuError, OperationalError
from kombu.transport import virtual
from kombu.utils import json

from ddq import __version__
from ddq.celery import frames, link, messages
from ddq.celery.settings import DEFAULT_PORT, log, settings_of, warn_once
from ddq.celery.start_gate import TAG_PREFIX, note_publish

PREFETCH_MAX_COUNT = 1_000
"""Stands for Celery's unlimited prefetch."""
UNCONFIRMED_MAX_COUNT = 1_000

_unconfirmed: dict[str, str] = {}
"""The ids of the publishes that have failed, by a hash of their message. A retry reuses the id."""


class QoS(virtual.QoS):  # type: ignore[misc]
    """Settles leases. The helper counts them against the prefetch limit."""

    restore_at_shutdown = False

    def ack(self, delivery_tag: str) -> None:
        """Finish a message."""
        self.reject(delivery_tag)

    def reject(self, delivery_tag: str, requeue: bool = False) -> None:
        """Discard a message, or deliver it again."""
        self.channel.tell("settle", int(delivery_tag.rpartition(":")[2]), requeue)
        super().ack(delivery_tag)


class Channel(virtual.Channel):  # type: ignore[misc]
    """A queue is a topic. Control commands, replies and events go to each listener's inbox."""

    QoS = QoS

    def __init__(self, connection: "Transport", **options: object) -> None:
        super().__init__(connection, **options)
        self._transport, self._call, self._name = connection, connection.call, uuid.uuid4().hex
        self._topics: dict[str, str] = {}
        self._labels: dict[str, str] = {}
        """The consumers' labels, by topic and by queue; see ``Transport.queues``."""

    def tell(self, *fields: object) -> None:
        """Send a frame that has no reply. A closed connection has returned its leases already."""
        feed = self._transport.feed
        if feed is not None and feed.pid == os.getpid():
            feed.send(*fields)

    def _topic(self, queue: str) -> str:
        return messages.topic_of(self._transport.settings.namespace, queue)

    def _kind(self, exchange: str) -> str | None:
        """Return the kind of an exchange whose queues a publisher cannot know, else None."""
        if exchange.endswith(".pidbox"):
            return "reply" if exchange.startswith("reply.") else "command"
        kind = self.typeof(exchange).type
        if kind == "topic" and exchange in {"celeryev", current_app.conf.event_exchange}:
            return "event"
        return "fanout" if kind == "fanout" else None

    def _group(self, exchange: str, routing_key: str) -> str:
        is_reply = self._kind(exchange) == "reply"
        return messages.digest(f"{exchange} {routing_key if is_reply else ''}")

    def _group_of(self, queue: str) -> str | None:
        """Return the group of listeners that a queue belongs to, or None for a queue of tasks."""
        bindings = (each for each in self.state.queue_bindings(queue) if self._kind(each.exchange))
        return next((self._group(each.exchange, each.routing_key) for each in bindings), None)

    # Publishing

    def basic_publish(self, message: Any, exchange: str, routing_key: str, **_: object) -> None:
        """Send a message, and return when the store has confirmed it."""
        self._declare_task_queues(exchange)
        kind = self._kind(exchange) if exchange else None
        if kind == "command":
            self._apply_command(message)
        self._inplace_augment_message(message, exchange, routing_key)
        message["properties"]["delivery_tag"] = ""  # A retry must have the same content.
        payload = json.dumps(messages.envelope(message)).encode()
        group = self._group(exchange, routing_key)
        if kind in {"reply", "event"}:
            # A worker sends these from its event loop, which must not wait through an outage.
            self._call("send_later", group, kind == "event", body=payload)
            return
        queues = () if kind else sorted(self._lookup(exchange, routing_key))
        known = _unconfirmed.pop(messages.digest(payload.decode()), "") if _unconfirmed else ""
        message_id = known or str(uuid.uuid4())
        try:
            for queue in queues:
                self._publish(self._topic(queue), message_id, message, payload)
            # Celery does not declare the exchange of a Broadcast queue to its publishers.
            if not (
                queues or self._call("broadcast", group, message_id, body=payload)[0][0] or kind
            ):
                raise KombuError(
                    f"this process knows no queue for the exchange {exchange!r} and the routing "
                    f"key {routing_key!r}, and no worker listens; add the queue to task_queues, "
                    "and call app.set_default() if you publish from threads"
                )
        except (OperationalError, OSError):
            if len(_unconfirmed) >= UNCONFIRMED_MAX_COUNT:
                _unconfirmed.pop(next(iter([*_unconfirmed])), None)
            _unconfirmed[messages.digest(payload.decode())] = message_id
            note_publish(has_failed=True)
            raise
        note_publish(has_failed=False)

    def _declare_task_queues(self, exchange: str) -> None:
        """Bind all of the application's queues to an exchange. Celery declares only one of them."""
        if not exchange or exchange in self._transport.bound or self._kind(exchange):
            return
        queues = [
            queue
            for queue in current_app.amqp.queues.values()
            if any(
                getattr(each.exchange, "name", "") == exchange for each in (queue, *queue.bindings)
            )
        ]
        if queues:
            own, other = self._transport.client, current_app.connection_for_write()
            if (own.hostname, own.virtual_host) == (other.hostname, other.virtual_host):
                for queue in queues:
                    queue(self).declare()
                self._transport.bound.add(exchange)

    def _publish(self, topic: str, message_id: str, message: Any, payload: bytes) -> None:
        headers, properties = message["headers"], message["properties"]
        if properties.get("priority"):
            warn_once("ddq ignores priorities; route urgent tasks to a queue of their own")
        if (
            "task" not in headers
            and properties.get("correlation_id")
            and properties.get("reply_to")
        ):
            warn_once(
                "a message has no task headers, so a worker holds its eta and revoke in memory; "
                "set task_protocol = 2"
            )
        eta = headers.get("eta") if "task" in headers else None
        key = messages.key_of(headers["id"]) if headers.get("id") else None
        due = eta.isoformat() if isinstance(eta, datetime) else eta
        self._call("publish", topic, message_id, key, due, body=payload)

    def _apply_command(self, message: Any) -> None:
        """Store a revoke. This process has just serialized the message, so it is safe to decode."""
        content = message["body"], message["content-type"], message["content-encoding"]
        command = serialization.loads(*content, force=True)
        method = command.get("method") if isinstance(command, dict) else None
        if method in {"revoke", "terminate"}:
            ids = command["arguments"].get("task_id") or []
            ids = ids if isinstance(ids, list | tuple | set) else [ids]
            self._call("revoke", [*map(messages.key_of, ids)], is_long=True)
        elif method == "revoke_by_stamped_headers":
            warn_once("only running workers remember a revoke by stamps; revoke by id to store it")

    # Queues

    def queue_declare(self, queue: str = "", passive: bool = False, **options: Any) -> Any:
        """Count a queue's ready messages only if ``passive``: a publisher may lack that scope."""
        queue = queue or f"amq.gen-{uuid.uuid4()}"
        if not passive and options.get("auto_delete"):
            self._transport.temporary.add(queue)
        return queue_declare_ok_t(queue, self._size(queue) if passive else 0, 0)

    def queue_bind(self, queue: str, exchange: str = "", *args: Any, **options: Any) -> None:
        """Bind a queue. A queue for replies must listen before its command is sent."""
        super().queue_bind(queue, exchange, *args, **options)
        if exchange and self._kind(exchange) == "reply":
            self._listen(queue)

    def _size(self, queue: str) -> int:
        return 0 if self._group_of(queue) else int(self._call("size", self._topic(queue))[0][0])

    def _purge(self, queue: str) -> int:
        if self._group_of(queue):
            return 0
        return int(self._call("purge", self._topic(queue), is_long=True)[0][0])

    def _delete(self, queue: str, *_: object, **__: object) -> None:
        self.tell("unlisten", queue)
        self._purge(queue)

    # Consuming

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
        if queue in self._transport.temporary:
            warn_once(
                "ddq does not delete temporary queues, so each leaves a topic behind; if "
                "result_backend is rpc://, use another backend"
            )
        self._transport.open_feed()
        self._call("register_later", self._topic(queue))
        self._topics[self._topic(queue)] = label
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


class Transport(virtual.Transport):  # type: ignore[misc]
    """The value of Celery's ``broker_transport``: ``"ddq.celery:Transport"``."""

    Channel = Channel
    driver_type = driver_name = "ddq"
    default_port = DEFAULT_PORT
    connection_errors = (*virtual.Transport.connection_errors, OSError)
    channel_errors = (ChannelError,)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )

    def __init__(self, client: Any, **options: object) -> None:
        super().__init__(client, **options)
        self.settings = settings_of(client)
        self.feed: link.Link | None = None
        """The connection on which messages arrive. Its end returns their leases."""
        self.queues: dict[str, str] = {}
        """By the label of their consumer. A later consumer must not get an earlier one's frames."""
        self.temporary: set[str] = set()
        self.bound: set[str] = set()
        """The exchanges whose queues from ``task_queues`` have been declared."""
        self._path, self._feed_number = "", 0
        self._hub: Any = None

    def driver_version(self) -> str:
        """Return ddq's version."""
        return __version__

    def call(self, *fields: object, body: bytes = b"", is_long: bool = False) -> frames.Frame:
        """Call the helper. A call that ``is_long`` has a timeout only for each of its requests."""
        try:
            timeout_s = None if is_long else self.settings.timeout_s
            return link.call(self._path, timeout_s, *fields, body=body)
        except ConnectionError:
            # Without task_publish_retry, Kombu would never connect again.
            if self.feed is None:
                self._path = link.helper_path(self.settings, check=True)
            raise

    def establish_connection(self) -> Any:
        """Start the helper if necessary, and check that a server is reachable."""
        self._path = link.helper_path(self.settings, check=True)
        try:
            self.call("connect")
        except OperationalError as error:
            note_publish(has_failed=True)
            raise ConnectionError(*error.args) from None
        return super().establish_connection()

    def open_feed(self) -> int:
        """Return the helper's number for this connection's feed."""
        if self.feed is None or self.feed.pid != os.getpid():
            feed = link.Link(self._path)
            feed.send("feed")
            (self._feed_number,), _ = feed.receive(link.SLACK_S)
            self.feed = feed
        return self._feed_number

    def close_connection(self, connection: Any) -> None:
        """Close the channels, and wait for their acks: a container ends with its main process."""
        super().close_connection(connection)
        feed, self.feed = self.feed, None
        if feed is None or feed.pid != os.getpid():
            return
        with contextlib.closing(feed), contextlib.suppress(OSError):
            if self._hub is not None and feed.socket.fileno() >= 0:
                self._hub.remove(feed.socket)
            feed.send("close")
            while True:  # until the helper closes the connection
                feed.receive(self.settings.timeout_s + 1)

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:  # noqa: ARG002
        """Let a worker's event loop watch the feed."""
        self.open_feed()
        assert self.feed is not None
        self._hub = loop
        loop.add_reader(self.feed.socket, self._on_readable, self.feed)

    def _on_readable(self, feed: link.Link) -> None:
        with contextlib.suppress(TimeoutError):
            feed.read(0)
        while self.feed is feed and (frame := feed.buffered()):
            self._dispatch(feed, frame)

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:  # noqa: ARG002
        """Deliver one message, or raise TimeoutError."""
        self.open_feed()
        feed, began_s, left_s = self.feed, time.monotonic(), timeout
        assert feed is not None
        while not self._dispatch(feed, feed.receive(left_s)):
            left_s = timeout and max(0.0, began_s + timeout - time.monotonic())

    def _dispatch(self, feed: link.Link, frame: frames.Frame) -> bool:
        """Handle a frame, and return whether it was a message for a consumer."""
        (kind, *fields), body = frame
        if kind == "log":
            log.warning(fields[0])
            return False
        label, number, *rest = fields
        if (callback := self._callbacks.get(self.queues.get(label))) is None:
            feed.send("settle", number, True)
            return False
        try:
            message = self.message_of(body, number, *rest)
        except (KeyError, TypeError, ValueError):
            feed.send("unreadable", number)
            return False
        callback(message)
        return True

    def message_of(self, payload: bytes, number: int, is_redelivered: bool, leased_s: float) -> Any:
        """Return the Kombu message of a delivery."""
        message = json.loads(payload)["message"]
        message["properties"]["delivery_tag"] = f"{TAG_PREFIX}{self._path}:{leased_s}:{number}"
        message["properties"]["delivery_info"]["redelivered"] = is_redelivered
        return message
