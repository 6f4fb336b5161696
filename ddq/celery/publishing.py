"""The half of a Kombu channel that publishes messages, and counts and purges queues."""

import time
import uuid
from datetime import datetime
from typing import Any

from amqp.protocol import queue_declare_ok_t
from celery import current_app, current_task
from kombu import compression, serialization
from kombu.exceptions import KombuError, OperationalError
from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments
from kombu.utils import json

from ddq.celery import lengths, lifetimes, messages
from ddq.celery.base import BaseTransport
from ddq.celery.link import FullError
from ddq.celery.settings import UNREAD_S, log, warn_once
from ddq.celery.start_gate import is_last_chance, note_publish

UNCONFIRMED_MAX_COUNT = 1_000
RETRY_PAUSE_S = 1.0

_unconfirmed: dict[str, str] = {}
"""The ids of the publishes that have failed, by a hash of their message. A retry reuses the id."""


class PublishingChannel(virtual.Channel):  # type: ignore[misc]
    """A queue is a topic. Control commands, replies and events go to each listener's inbox."""

    def __init__(self, connection: BaseTransport, **options: object) -> None:
        super().__init__(connection, **options)
        self._transport, self._call = connection, connection.call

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
        if not (keys := self._revoked_keys(message) if kind == "command" else []):
            self._send(message, exchange, routing_key, kind)
            return
        # The workers hear of a revoke first. The store cancels even if it is too full for that.
        name = uuid.uuid4().hex
        self._call("revoke_soon", name, keys)
        try:
            self._send(message, exchange, routing_key, kind)
        except KombuError:
            self._call("revoke", keys, name, is_long=True)
            raise
        self._call("revoke", keys, name, is_long=True)

    def _send(self, message: Any, exchange: str, routing_key: str, kind: str | None) -> None:
        payload = self._payload(message, exchange, routing_key)
        group = self._group(exchange, routing_key)
        if kind in {"reply", "event"}:
            # A worker sends these from its event loop, which must not wait through an outage.
            self._call("send_later", group, kind == "event", body=payload)
            return
        queues = () if kind else sorted(self._lookup(exchange, routing_key))
        known = _unconfirmed.pop(messages.digest(payload.decode()), "") if _unconfirmed else ""
        message_id = known or str(uuid.uuid4())
        is_result = "task" not in message["headers"] and "correlation_id" in message["properties"]
        try:
            if current_task and (reply_to := message["properties"].get("reply_to")):
                self._use(reply_to, lifetimes.of_own_results(reply_to))
            for queue in queues:
                lifetime = lifetimes.of_results(queue) if is_result else None
                is_held = lifetime and lifetimes.is_held(queue)
                if lifetime and not is_held:
                    self._use(queue, (max(UNREAD_S, lifetime[0] or 0), False))
                self._publish(self._topic(queue), message_id, message, payload)
                if lifetime and is_held:
                    self._call("adopt", self._topic(queue), lifetime[0])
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

    def _payload(self, message: Any, exchange: str, routing_key: str) -> bytes:
        """Return the stored form of a message, which is compressed only if it would not fit."""
        # Kombu's retry and the application reuse the message's headers with the plain body.
        stored = dict(message)
        self._inplace_augment_message(stored, exchange, routing_key)
        stored["properties"]["delivery_tag"] = ""  # A retry must have the same content.
        if (reply_to := stored["properties"].get("reply_to")) and lifetimes.is_held(reply_to):
            stored["properties"][lifetimes.MARK] = reply_to
        payload = json.dumps(messages.envelope(stored)).encode()
        if len(payload) <= messages.PAYLOAD_MAX_BYTES or message["headers"].get("compression"):
            return bytes(payload)
        body, method = compression.compress(message["body"], "zlib")
        headers = {**message["headers"], "compression": method}
        return self._payload({**message, "body": body, "headers": headers}, exchange, routing_key)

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
        is_step = is_last_chance(headers)
        verb = "publish_step" if is_step else "publish"
        while True:
            try:
                self._call(verb, topic, message_id, key, due, body=payload)
                return
            except OperationalError as error:
                # Only the workers can make room in a full store, so they wait for one timeout only.
                if isinstance(error, FullError) or not is_step:
                    raise
                log.warning(
                    "%(id)s is a task's next step, so the worker waits until ddq has confirmed "
                    "its publish: %(error)s",
                    {"id": headers.get("id"), "error": error},
                )
                time.sleep(RETRY_PAUSE_S)

    def _revoked_keys(self, message: Any) -> list[str]:
        """Return the keys that a command revokes. It is this process's own, and safe to decode."""
        content = message["body"], message["content-type"], message["content-encoding"]
        command = serialization.loads(*content, force=True)
        method = command.get("method") if isinstance(command, dict) else None
        if method in {"revoke", "terminate"}:
            ids = command["arguments"].get("task_id") or []
            ids = ids if isinstance(ids, list | tuple | set) else [ids]
            return [*map(messages.key_of, ids)]
        if method == "revoke_by_stamped_headers":
            warn_once("only running workers remember a revoke by stamps; revoke by id to store it")
        return []

    # Queues

    def queue_declare(self, queue: str = "", passive: bool = False, **options: Any) -> Any:
        """Return a queue's name and the number of its ready messages."""
        queue = queue or f"amq.gen-{uuid.uuid4()}"
        if passive:
            return queue_declare_ok_t(queue, self._size(queue), 0)
        self._use(queue, lifetimes.declared(queue, options))
        return lengths.Declared(queue, self._size)

    def prepare_queue_arguments(self, arguments: dict[str, Any], **options: object) -> Any:
        """Turn options such as ``expires`` into arguments of ``queue_declare``."""
        return to_rabbitmq_queue_arguments(arguments, **options)

    def _use(self, queue: str, lifetime: lifetimes.Lifetime | None) -> None:
        """Tell the helper of a queue if it is temporary."""
        if lifetime:
            self._call("use", self._topic(queue), *lifetime)
            if lifetime[1]:
                lifetimes.note_held(queue)

    @property
    def client(self) -> lengths.RedisClient:
        """Reads the lengths of queues for applications that expect Redis."""
        return lengths.RedisClient(self._size)

    def _size(self, queue: str) -> int:
        return 0 if self._group_of(queue) else int(self._call("size", self._topic(queue))[0][0])

    def _purge(self, queue: str) -> int:
        if self._group_of(queue):
            return 0
        return int(self._call("purge", self._topic(queue), is_long=True)[0][0])
