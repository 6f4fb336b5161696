"""The Kombu transport. It turns each of Kombu's calls into a call to the helper process."""

import contextlib
import os
import time
from typing import Any

from kombu.exceptions import ChannelError, OperationalError
from kombu.transport import virtual

from ddq import __version__
from ddq.celery import frames, launcher, link, urls, worker
from ddq.celery.base import BaseTransport
from ddq.celery.consuming import Channel
from ddq.celery.settings import DEFAULT_PORT, log
from ddq.celery.start_gate import note_publish


class Transport(BaseTransport):
    """The value of Celery's ``broker_transport``: ``"ddq.celery:Transport"``."""

    Channel = Channel
    driver_type = driver_name = "ddq"
    default_port = DEFAULT_PORT
    connection_errors = (*virtual.Transport.connection_errors, OSError)
    channel_errors = (ChannelError,)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )
    _hub: Any = None

    def driver_version(self) -> str:
        """Return ddq's version."""
        return __version__

    def establish_connection(self) -> Any:
        """Start the helper if necessary, and check that a server is reachable."""
        urls.check(self.client)
        self._path = launcher.helper_path(self.settings, check=True)
        try:
            self.call("connect")
        except OperationalError as error:
            note_publish(has_failed=True)
            raise ConnectionError(*error.args) from None
        return super().establish_connection()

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
        loop.add_reader(self.feed.socket, self._on_readable, self.feed, worker.is_solo())

    def _on_readable(self, feed: link.Link, is_solo: bool) -> None:
        # A solo worker sends its acks and notices a stop only between two calls of this method.
        with contextlib.suppress(TimeoutError):
            feed.read(0, one_frame=is_solo)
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
        if kind == "ping":
            feed.send("pong", None)
            return False
        label, number, is_redelivered, leased_s = fields
        if (callback := self._callbacks.get(self.queues.get(label))) is None:
            feed.send("release", number)
            return False
        is_old = time.monotonic() - leased_s > self.settings.hung_s
        if is_old and (reason := self.call("refusal", number)[0][0]):
            log.warning("a task is left to a later delivery: %(reason)s", {"reason": reason})
            return False
        try:
            message = self.message_of(body, number, is_redelivered, leased_s)
        except (KeyError, TypeError, ValueError):
            feed.send("unreadable", number)
            return False
        callback(message)
        return True
