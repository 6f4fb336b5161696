"""The part of the Kombu transport that its channels use."""

import os
from typing import Any

from kombu.transport import virtual
from kombu.utils import json

from ddq.celery import frames, launcher, lifetimes, link
from ddq.celery.settings import settings_of
from ddq.celery.start_gate import TAG_PREFIX


class BaseTransport(virtual.Transport):  # type: ignore[misc]
    """The state of one Kombu connection, and its calls to the helper."""

    def __init__(self, client: Any, **options: object) -> None:
        super().__init__(client, **options)
        self.settings = settings_of(client)
        self.feed: link.Link | None = None
        """The connection on which messages arrive. Its end returns their leases."""
        self.queues: dict[str, str] = {}
        """By the label of their consumer. A later consumer must not get an earlier one's frames."""
        self.bound: set[str] = set()
        """The exchanges whose queues from ``task_queues`` have been declared."""
        self._path, self._feed_number = "", 0

    def call(self, *fields: object, body: bytes = b"", is_long: bool = False) -> frames.Frame:
        """Call the helper. A call that ``is_long`` has a timeout only for each of its requests."""
        try:
            timeout_s = None if is_long else self.settings.timeout_s
            return link.call(self._path, timeout_s, *fields, body=body)
        except ConnectionError:
            # Without task_publish_retry, Kombu would never connect again.
            if self.feed is None:
                self._path = launcher.helper_path(self.settings, check=True)
            raise

    def open_feed(self) -> int:
        """Return the helper's number for this connection's feed."""
        if self.feed is None or self.feed.pid != os.getpid():
            feed = link.Link(self._path)
            feed.send("feed")
            (self._feed_number,), _ = feed.receive(link.SLACK_S)
            self.feed = feed
        return self._feed_number

    def message_of(self, payload: bytes, number: int, is_redelivered: bool, leased_s: float) -> Any:
        """Return the Kombu message of a delivery."""
        message = json.loads(payload)["message"]
        message["properties"]["delivery_tag"] = f"{TAG_PREFIX}{self._path}:{leased_s}:{number}"
        message["properties"]["delivery_info"]["redelivered"] = is_redelivered
        if queue := message["properties"].get(lifetimes.MARK):
            lifetimes.note_held(queue)
        return message
