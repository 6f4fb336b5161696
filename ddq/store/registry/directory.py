"""Lists all topics in name order, reading the registry in pages of limited size.

The sorted names are cached until the registry's version changes, so a listing of many pages reads
them only once.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Protocol

from ddq.errors import StoreMalformed
from ddq.store.pipeline.runner import Call
from ddq.task import Topic

_PASSES_MAX_COUNT = 3
READ_MAX_COUNT = 100
"""The number of records per script call. Parsing that many blocks the event loop for about 5 ms."""
FIRST_PAGE = b"0"
"""The cursor of the first page. As with HSCAN, the last page also returns it as the next cursor."""


@dataclass(frozen=True, slots=True)
class RegistryVersion:
    """Identifies a state of the registry. Equal versions have the same topics and settings.

    Attributes:
        changes: the number of changes to the registry so far.
        tag: random bytes that identify the last change. After a failover, a different change may
            have the same number.
        count: the number of records, including those that cannot be parsed.
    """

    changes: int
    tag: bytes
    count: int


@dataclass(slots=True)
class RegistryPage:
    """One page of the topic registry.

    Attributes:
        cursor: the cursor of the next page; FIRST_PAGE if this page is the last.
        names: the names of all records on the page, including those that cannot be parsed.
    """

    cursor: bytes
    names: list[bytes] = field(default_factory=list)
    topics: list[Topic] = field(default_factory=list)
    malformed: list[StoreMalformed] = field(default_factory=list)

    @property
    def last(self) -> bool:
        """Return whether this is the last page."""
        return self.cursor == FIRST_PAGE


class RegistryReader(Protocol):
    """The reads of the topic registry that a listing needs."""

    async def version(self, call: Call) -> RegistryVersion:
        """Return the registry's version."""

    async def load_page(self, cursor: bytes, call: Call) -> RegistryPage:
        """Load the page of topics at a cursor."""

    async def load_many(
        self, names: Sequence[bytes], call: Call
    ) -> list[Topic | StoreMalformed | None]:
        """Load topics by name; None for a topic that does not exist."""


class TopicDirectory:
    """Lists topics, and caches their names from the last complete scan of the registry."""

    def __init__(self, registry: RegistryReader) -> None:
        self._registry = registry
        self._version: RegistryVersion | None = None
        self._names: list[bytes] = []

    async def names(self, call: Call) -> Sequence[bytes]:
        """Return the sorted names of all topics. This takes one script call if none has changed."""
        return await self._all_names(lambda: call)

    async def _all_names(self, call: Callable[[], Call]) -> Sequence[bytes]:
        version = await self._registry.version(call())
        found: set[bytes] = set()
        for _ in range(_PASSES_MAX_COUNT):
            if version == self._version:
                break
            read, before = await self._read(call), version
            version = await self._registry.version(call())
            if version == before and version.count == len(read):
                self._version, self._names = version, sorted(read)
            # A scan can miss names if the registry changes meanwhile, or if a new master orders its
            # pages differently. Merge the scans, so that a later scan fills the gaps.
            found |= read
        else:
            if version != self._version:
                return sorted(found)
        return self._names

    async def _read(self, call: Callable[[], Call]) -> set[bytes]:
        names: set[bytes] = set()
        cursor = FIRST_PAGE
        while True:
            page = await self._registry.load_page(cursor, call())
            names.update(page.names)
            if page.last:
                return names
            cursor = page.cursor

    async def page(
        self, after: bytes, limit: int, call: Call, keep: Callable[[str], bool] = bool
    ) -> tuple[list[Topic], bool]:
        """Return the next topics in name order, and whether more may follow.

        Args:
            after: the last name of the previous page; empty for the first page.
            limit: the maximum number of topics.
            keep: selects the topics by name.

        Raises:
            StoreMalformed: a record on this page cannot be parsed.
        """
        names = await self.names(call)
        later = names[bisect_right(names, after) :]
        left = (name for name in later if keep(name.decode(errors="replace")))
        topics: list[Topic] = []
        while part := list(islice(left, min(READ_MAX_COUNT, limit - len(topics)))):
            for found in await self._registry.load_many(part, call):
                if isinstance(found, StoreMalformed):
                    raise found
                if found is not None:
                    topics.append(found)
        return topics, next(left, None) is not None

    async def load_all(
        self, call: Call | Callable[[], Call]
    ) -> tuple[list[Topic], list[StoreMalformed]]:
        """Return every topic in name order, and an error for each record that cannot be parsed.

        Args:
            call: one Call whose deadline covers all scripts, or a function that returns a new Call
                for each script.
        """
        new_call = call if callable(call) else lambda: call
        topics: list[Topic] = []
        malformed: list[StoreMalformed] = []
        names = await self._all_names(new_call)
        for at in range(0, len(names), READ_MAX_COUNT):
            part = names[at : at + READ_MAX_COUNT]
            for found in await self._registry.load_many(part, new_call()):
                if isinstance(found, StoreMalformed):
                    malformed.append(found)
                elif found is not None:
                    topics.append(found)
        return topics, malformed
