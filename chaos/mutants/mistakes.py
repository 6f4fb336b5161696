"""Seeds mistakes of the scripts, the server and the scheduler that show without a failover."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any
from unittest import mock

from ddq.scheduler.shard import Shard
from ddq.scheduler.visit import Visitor
from ddq.store.schema import scripts
from ddq.task import Topic

Patch = Callable[[], AbstractContextManager[Any]]

STANDBY_LATE_S = 5.0


def edited(text: str, other: str) -> AbstractContextManager[Any]:
    """Return a patch that replaces ``text`` with ``other`` in the Lua scripts."""
    parse = scripts.parse_script

    def parse_script(name: str, _body: str, parts: Mapping[str, str]) -> scripts.Script:
        changed = {part: source.replace(text, other) for part, source in parts.items()}
        assert any(changed[part] != parts[part] for part in parts), f"{text!r} is in no script"
        return parse(name, changed[name], changed)

    return mock.patch.object(scripts, "parse_script", parse_script)


@contextmanager
def slow_standby() -> Iterator[None]:
    """Make a standby that failed to acquire a shard wait beyond the end of the leader's term."""
    acquire = Visitor._acquire  # noqa: SLF001 - the mutation replaces this method

    async def late(visitor: Visitor, topic: Topic, shard: Shard) -> bool:
        leads = await acquire(visitor, topic, shard)
        if not leads:
            shard.taken_until_s += STANDBY_LATE_S
        return leads

    with mock.patch.object(Visitor, "_acquire", late):
        yield


MISTAKES: Mapping[str, tuple[str, frozenset[str], str, Patch]] = {
    "due-later": (
        "a task is due 3 s later than was asked for, and the reply says so",
        frozenset({"G6"}),
        "api-killed",
        partial(edited, "= now + asked_ms end", "= now + asked_ms + 3000 end"),
    ),
    "due-earlier": (
        "a task is due 100 ms earlier than was asked for, and the reply says so",
        frozenset({"G5"}),
        "api-killed",
        partial(edited, "= now + asked_ms end", "= now + asked_ms - 100 end"),
    ),
    "ready-is-not-cancelled": (
        "a cancel of a ready task says that it took effect",
        frozenset({"G4"}),
        "scheduler-leader-stopped",
        partial(
            edited,
            "transition('cancel', t, CANCELLED, now)",
            "if t.state ~= READY then transition('cancel', t, CANCELLED, now) end",
        ),
    ),
    "lease-is-shorter": (
        "a lease ends after half of the time that its holder was promised",
        frozenset({"G7"}),
        "api-killed",
        partial(
            edited,
            "transition('lease', t, LEASED, expiry_ms,",
            "transition('lease', t, LEASED, now + math.floor(lease_ms / 2),",
        ),
    ),
    "token-unchecked": (
        "any token acks a task that is leased",
        frozenset({"G8"}),
        "api-killed",
        partial(edited, "#token > 0 and t.token == token and", "#token > 0 and"),
    ),
    "ack-without-effect": (
        "an ack of every eighth revision says that it took effect",
        frozenset({"G9"}),
        "api-killed",
        partial(
            edited,
            "    transition('ack', t,",
            "    if t.revision % 8 == 0 then return 'OK', t.revision end\n    transition('ack', t,",
        ),
    ),
    "attempt-not-counted": (
        "a lease does not count as an attempt",
        frozenset({"G10"}),
        "api-killed",
        partial(edited, "t.attempt = t.attempt + 1", "t.attempt = math.max(t.attempt, 1)"),
    ),
    "promotion-not-counted": (
        "a promotion keeps its number",
        frozenset({"G3"}),
        "api-killed",
        partial(edited, "t.promotion = t.promotion + 1", "t.promotion = 1"),
    ),
    "taken-id": (
        "an enqueue of an id that has finished makes a second task",
        frozenset({"G13"}),
        "api-killed",
        partial(
            edited,
            "  local t, done = load(id), nil\n",
            "  local t, done = load(id), nil\n"
            "  if t and not replacing and t.state == SUCCEEDED then\n"
            "    mode, expected, replacing = 'replace_finished', '', true\n"
            "  end\n",
        ),
    ),
    "another-payload": (
        "a lease brings the payload of the task before it in the batch",
        frozenset({"G1"}),
        "api-killed",
        partial(
            edited,
            "add_lease(id, payload, states[id],",
            "add_lease(id, results[#results - 2] or payload, states[id],",
        ),
    ),
}
"""Name → the description, the broken promises, the scenario, and the patch."""
