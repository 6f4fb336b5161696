"""Groups the payloads of `ddq enqueue` into requests, without waiting for more input."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator

from ddq.cli.sources import Source, Stopped
from ddq.config import LIMITS

_FILL_S = 0.02
"""How long a batch that is not full waits for further payloads."""
_IDLE_S = 0.5
"""After a signal, the input has ended when it has been idle for this long."""


class Batches:
    """Reads one batch ahead in a thread, which a pipe may block for good."""

    def __init__(self, sources: Iterator[Source], stop: threading.Event) -> None:
        self._stop = stop
        self._changed = threading.Condition()
        self._batch: list[Source] = []
        self._size_bytes = 0
        self._is_full = False
        self._has_ended = False
        self._error: Exception | None = None
        threading.Thread(target=self._read, args=(sources,), name="ddq input", daemon=True).start()

    async def take(self) -> list[Source]:
        """Return the next batch, or an empty one at the end of the input.

        Raises:
            CommandError: the input is unreadable, and all payloads before that point were taken.
        """
        while True:
            was_stopped = self._stop.is_set()
            if batch := await asyncio.to_thread(self._take_arrived):
                return batch
            with self._changed:
                if self._batch:
                    continue
                if self._error:
                    raise self._error
                if self._has_ended or was_stopped:
                    return []

    def _take_arrived(self) -> list[Source]:
        with self._changed:
            if self._changed.wait_for(lambda: self._batch or self._has_ended, _IDLE_S):
                self._changed.wait_for(lambda: self._is_full or self._has_ended, _FILL_S)
            batch, self._batch, self._size_bytes, self._is_full = self._batch, [], 0, False
            self._changed.notify()
            return batch

    def _read(self, sources: Iterator[Source]) -> None:
        try:
            for source in sources:
                self._add(source)
        except Stopped:
            pass
        except Exception as error:  # noqa: BLE001 - take() raises it
            self._error = error
        with self._changed:
            self._has_ended = True
            self._changed.notify()

    def _add(self, source: Source) -> None:
        size_bytes = len(source.payload or b"")
        with self._changed:
            while (
                len(self._batch) == LIMITS.batch_max_items
                or self._size_bytes + size_bytes > LIMITS.batch_max_bytes
            ):
                self._is_full = True
                self._changed.notify()
                self._changed.wait()
            self._batch.append(source)
            self._size_bytes += size_bytes
            if len(self._batch) == 1:
                self._changed.notify()
