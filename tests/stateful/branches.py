"""`make branches`: which branches of the scripts and of the specification levels 2 and 3 visit.

Every `then`, `else` and `do` of the scripts is made to count itself; the specification is watched
line by line. What was never visited is listed with its explanation. Exit code 1: something that
was not visited has none, or an explanation fits nothing.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import functools
import inspect
import itertools
import logging
import operator
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random
from types import CodeType, FrameType
from typing import Any
from unittest import mock

import redis
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from chaos.simulation.defences.lua import branches, inserted
from chaos.simulation.defences.sites import Explanation, Site
from chaos.simulation.store.engine import DATABASES_COUNT, Engine
from ddq.store.runtime.embedded import EmbeddedStore
from ddq.store.schema.scripts import PRELUDE, load_scripts, script_texts
from models import calls, key_limits, queue, results
from models import operations as ops
from tests import profiles
from tests.stateful import dump, machine
from tests.stateful.key_limit_machine import KeyLimitMachine
from tests.stateful.machine import QueueMachine
from tests.stateful.real import RealShard
from tests.stateful.result_machine import ResultMachine
from tests.stateful.simulate import SAFE_SCENARIOS, simulate

HITS_KEY = "test:hits"
MODEL_FILES = frozenset(inspect.getfile(module) for module in (queue, calls, key_limits, results))
_HIT_LUA = (
    "local HITS = {}\nlocal function HIT(at) if not HITS[at] then HITS[at] = true "
    f"redis.call('HINCRBY', '{HITS_KEY}', at, 1) end end\n"
)
_BY_HAND = "only what was put in by hand: tests/store/test_malformed.py"
_DAMAGED_SUCCESSOR = "only damaged records: tests/store/test_successors.py"
_DELETION = "a topic is deleted: tests/store/test_topics.py"
_REGISTRY = "the table of topics has no specification: tests/store/test_topics.py"
_BEHIND = "a caller that is behind: tests/store/test_topics.py"
_BYTES = "more than 4 MiB of records in one call: tests/store/test_bounds.py"

EXPLANATIONS: tuple[Explanation, ...] = (
    *(
        Explanation(f"{script}.lua", "t == false then", _BY_HAND)
        for script in ("enqueue", "reschedule")
    ),
    *(
        Explanation(f"{script}.lua", "if not read_ahead(", _BYTES)
        for script in (
            "cancel_by_key",
            "collect",
            "expire_tasks",
            "list",
            "promote",
            "reap",
            "purge",
            "prelude/dead",
            "prelude/walks",
        )
    ),
    *(
        Explanation("prelude/control.lua", text, _BY_HAND)
        for text in (
            "if ms > MAX_MS",
            "if not value or value % 1 ~= 0",
        )
    ),
    *(
        Explanation("prelude/records.lua", text, _BY_HAND)
        for text in (
            "if #record < 33",
            "if #record < head or",
            "> MAX_MS then return nil",
            "if policy < 63 and #control.policies <",
            "if #record ~= 8 * how_many",
            "if numbers[i] > MAX_MS",
            "if not status or (status ==",
        )
    ),
    *(
        Explanation(file, text, f"{reason}: tests/store/test_key_limit.py")
        for file, text, reason in (
            ("enqueue.lua", "'SHARDED'", "the specification has one shard"),
            ("prelude/key_slots.lua", "if not key then return score", "only damaged options"),
            ("prelude/key_slots.lua", "steps == FILLED_MAX", "over 2,000 slots in one call"),
            ("prelude/key_slots.lua", r"'(\4'", "over 2,000 slots in one call"),
        )
    ),
    Explanation("prelude/control.lua", "if control.format > FORMAT", _BY_HAND),
    Explanation("prelude/control.lua", "unreadable_field", _BY_HAND),
    *(
        Explanation(file, text, "the specification has no formats: tests/store/test_migration.py")
        for file, text in (("prelude/control.lua", "'OLD_FORMAT'"), ("migrate.lua", ""))
    ),
    Explanation("prelude/control.lua", "control.shards ~= CALL.shards", _BEHIND),
    Explanation("prelude/control.lua", "if control.deleting == 1", _DELETION),
    Explanation("collect.lua", "else", _BY_HAND),
    Explanation("prelude/key_slots.lua", "if #member < #key + 12", "only a damaged index entry"),
    Explanation("configure.lua", "if #control.uid ~= 16", _BY_HAND),
    Explanation("configure.lua", "if struct.unpack('>I8', control.uid)", _BEHIND),
    Explanation("configure.lua", "if control.erased == 0", _BEHIND),
    Explanation("configure.lua", "elseif control.erased == 1", _BEHIND),
    Explanation("erase.lua", "", _DELETION),
    Explanation("purge.lua", "if control.erased == 1", _DELETION),
    Explanation("purge.lua", "if not walk then", _BY_HAND),
    Explanation("prelude/dead.lua", "if not walk then", _BY_HAND),
    Explanation("redrive.lua", "if problem then", _BY_HAND),
    Explanation("purge_dead.lua", "if problem then", _BY_HAND),
    Explanation("cancel_by_key.lua", "#record < HEAD_BYTES", _BY_HAND),
    Explanation("cancel_by_key.lua", "if t ~= false and not has_key", _BY_HAND),
    Explanation("prelude/successors.lua", "if not successor or", _DAMAGED_SUCCESSOR),
    Explanation("prelude/successors.lua", "if control.has_successors == 1", _DAMAGED_SUCCESSOR),
    Explanation("prelude/records.lua", "if not revision then", _DAMAGED_SUCCESSOR),
    Explanation("prelude/records.lua", "if #record > LARGE_BYTES", _BYTES),
    Explanation("expire_tasks.lua", "if not t or", _BY_HAND),
    Explanation("registry.lua", "", _REGISTRY),
    Explanation(
        "note_retrieve.lua", "", "the specification has one shard: tests/store/test_retrieve.py"
    ),
    Explanation(
        "get.lua",
        "if record ~= '' and not full",
        "the machine asks for whole tasks: tests/service/test_rpcs.py",
    ),
    Explanation(
        "list.lua",
        "if bytes > max_bytes",
        "more than 3 MiB of payloads on one page: tests/store/test_listing.py",
    ),
    Explanation(
        "queue.py",
        "except OverflowError",
        "a backoff beyond all numbers, after hundreds of attempts: tests/store/test_retries.py",
    ),
    Explanation("queue.py", "base = math.inf", "the same"),
)

STATUSES: Mapping[type, str] = {
    ops.Enqueue: "CREATED EXISTS CONFLICT SCHEDULED READY LEASED FINISHED REVISION FULL FOLLOWS "
    "STOPPED WRONG_FUNCTION",
    ops.Retrieve: "LEASED LAST_ATTEMPT REPEATED",
    ops.Withdraw: "OK AGAIN",
    ops.Ack: "OK LEASE_LOST NOT_FOUND",
    ops.RunAgain: "OK CANCELLED LEASE_LOST NOT_FOUND",
    ops.Nack: "OK LEASE_LOST NOT_FOUND",
    ops.Extend: "OK LEASE_LOST NOT_FOUND",
    ops.Release: "OK LEASE_LOST NOT_FOUND",
    ops.Snooze: "OK SNOOZED_OUT LEASE_LOST NOT_FOUND",
    ops.Cancel: "CANCELLED ALREADY LEASED FINISHED NOT_FOUND UNFOLLOWED REVISION WRONG_FUNCTION",
    ops.Reschedule: "OK LEASED FINISHED REVISION NOT_FOUND WRONG_FUNCTION",
    ops.Get: "OK NOT_FOUND",
    ops.List: "OK",
    ops.Redrive: "OK NOT_DEAD NOT_FOUND DONE MORE",
    ops.DeleteDead: "OK NOT_DEAD REVISION NOT_FOUND",
    ops.Purge: "DONE MORE",
    ops.PurgeDead: "OK NOT_DEAD NOT_FOUND DONE MORE",
    ops.CancelByKey: "DONE MORE",
    ops.ExpireTasks: "OK NOT_LEADER",
    ops.Configure: "OK",
    ops.Survey: "OK",
    ops.Acquire: "ACQUIRED KEPT TAKEN",
    ops.Resign: "RESIGNED NOT_LEADER",
    ops.Promote: "OK NOT_LEADER",
    ops.Reap: "OK NOT_LEADER",
    ops.Collect: "OK",
    ops.Request: "CLOCK_UNSAFE REQUEST_EXPIRED",
}
"""What each operation can answer. DONE and MORE stand for steps that say whether more is to do."""


# The scripts -------------------------------------------------------------------------------


def instrument(name: str, text: str) -> tuple[str, dict[str, Site]]:
    """A script in which each branch counts itself, and the places by the names they count under."""
    sites: dict[str, Site] = {}
    lines = text.split("\n")

    statements = []
    for branch in branches(text):
        key = f"{name}:{branch.line}:{len(sites)}"
        sites[key] = Site(f"{name}.lua", branch.line, lines[branch.line - 1].strip())
        statements.append((branch, f"HIT('{key}')"))
    counted = inserted(text, statements).split("\n")
    if name in {PRELUDE[0], "registry"}:
        # All other scripts have the prelude before them.
        first = next(at for at, line in enumerate(counted) if line and not line.startswith("--"))
        counted[first] = _HIT_LUA + counted[first]
    return "\n".join(counted), sites


def instrumented() -> tuple[dict[str, str], dict[str, Site]]:
    """All scripts, and all their places."""
    texts: dict[str, str] = {}
    sites: dict[str, Site] = {}
    for name, text in sorted(script_texts().items()):
        if name != "clock":
            texts[name], found = instrument(name, text)
            sites |= found
    return texts, sites


def read_hits(client: redis.Redis) -> Counter[str]:
    """What was counted in one database."""
    hits: Any = client.hgetall(HITS_KEY)
    return Counter({key.decode(): int(value) for key, value in hits.items()})


# The specification -------------------------------------------------------------------------


def executable_lines(file: str) -> dict[int, Site]:
    """Each line of a file of the specification that is inside a function and runs."""
    source = Path(file).read_text(encoding="utf-8")
    lines = source.splitlines()

    def walk(code: CodeType) -> Iterator[int]:
        in_function = bool(code.co_flags & inspect.CO_NEWLOCALS)
        if in_function:
            yield from (
                line for _, _, line in code.co_lines() if line and line != code.co_firstlineno
            )
        for inner in code.co_consts:
            if isinstance(inner, CodeType):
                yield from walk(inner)

    code = compile(source, file, "exec")
    return {line: Site(Path(file).name, line, lines[line - 1].strip()) for line in walk(code)}


class Watch:
    """Notes the lines of the specification that run while one of its functions is called."""

    def __init__(self) -> None:
        self.lines: set[tuple[str, int]] = set()

    def _note(self, frame: FrameType, event: str, _: Any) -> Any:
        if frame.f_code.co_filename not in MODEL_FILES:
            return None
        if event == "line":
            self.lines.add((frame.f_code.co_filename, frame.f_lineno))
        return self._note

    def watching(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """The function, watched."""

        def watched(*args: Any) -> Any:
            before = sys.gettrace()
            sys.settrace(self._note)
            try:
                return function(*args)
            finally:
                sys.settrace(before)

        return watched


def labels(operation: ops.Operation, result: tuple[Any, ...]) -> Iterable[str]:
    """What STATUSES calls a result."""
    if isinstance(operation, ops.Redrive | ops.PurgeDead):
        return result[2] or (("MORE", "DONE")[result[1]],)
    if isinstance(operation, ops.Purge | ops.CancelByKey):
        return (("MORE", "DONE")[result[-1]],)
    return (result[0].split()[0] if isinstance(result[0], str) else "OK",)


# The runs ----------------------------------------------------------------------------------


@dataclass
class Visits:
    """How often each place was visited."""

    hits: Counter[str]
    pairs: Counter[tuple[str, str]]
    lines: set[tuple[str, int]]


def run_machine(socket: str, texts: Mapping[str, str], visits: Visits, examples: int) -> None:
    """Level 2, the same examples as in the tests."""
    watch = Watch()
    ask, close = QueueMachine.ask, RealShard.close

    def asked(self: QueueMachine, *operations: Any, **options: Any) -> ops.Response:
        response = ask(self, *operations, **options)
        if not response.results:
            visits.pairs["Request", response.status] += 1
        for operation, result in zip(operations, response.results, strict=False):
            for label in labels(operation, result):
                visits.pairs[type(operation).__name__, label] += 1
        return response

    def closed(self: RealShard) -> None:
        visits.hits.update(read_hits(self.redis))
        close(self)

    with contextlib.ExitStack() as patches:
        for target, name, value in (
            (machine, "step", watch.watching(queue.step)),
            (machine, "conserved", watch.watching(queue.conserved)),
            (dump, "within_limits", watch.watching(key_limits.within_limits)),
            (RealShard, "close", closed),
            (QueueMachine, "ask", asked),
            (QueueMachine, "replace", texts),
        ):
            patches.enter_context(mock.patch.object(target, name, value))
        QueueMachine.socket = socket
        options = settings(settings.get_profile("ci"), database=None)
        for kind, share in ((QueueMachine, 1), (KeyLimitMachine, 4), (ResultMachine, 6)):
            fewer = settings(options, max_examples=max(1, examples // share))
            run_state_machine_as_test(kind, settings=fewer)
    visits.lines |= watch.lines


def run_simulations(socket: str, texts: Mapping[str, str], visits: Visits, count: int) -> None:
    """Level 3, on one node and with failovers."""
    scripts = load_scripts(texts)
    with contextlib.closing(Engine(socket)) as engine, contextlib.ExitStack() as stack:
        clients = [
            stack.enter_context(redis.Redis(unix_socket_path=socket, db=number))
            for number in range(DATABASES_COUNT)
        ]
        for scenario, seed in itertools.product(SAFE_SCENARIOS, range(count)):
            simulate(engine, scripts, scenario, Random(seed).randrange)
            # The engine keeps several copies of a node's data.
            visits.hits.update(functools.reduce(operator.or_, map(read_hits, clients)))


def places(visits: Visits, sites: Mapping[str, Site]) -> dict[Site, int]:
    """Every place and how often it was visited: the scripts', the pairs', the specification's."""
    counts: dict[Site, int] = {}
    for key, site in sites.items():
        # Of two branches on one line, the one that was visited less often speaks for the line.
        counts[site] = min(visits.hits[key], counts.get(site, sys.maxsize))
    for kind, statuses in STATUSES.items():
        for status in statuses.split():
            site = Site("step", 0, f"{kind.__name__} {status}")
            counts[site] = visits.pairs.pop((kind.__name__, status), 0)
    for name, status in visits.pairs:
        raise AssertionError(f"{name} answered {status}, which STATUSES does not list")
    for file in MODEL_FILES:
        for line, site in executable_lines(file).items():
            counts[site] = int((file, line) in visits.lines)
    return counts


def report(counts: Mapping[Site, int], *, everything: bool) -> int:
    """Prints what was not visited; the exit code."""
    used: set[Explanation] = set()
    unexplained = []
    if everything:
        for site, count in sorted(counts.items()):
            print(f"{count:>8}  {site}")
    for site in sorted(site for site, count in counts.items() if not count):
        explanation = next((e for e in EXPLANATIONS if e.fits(site)), None)
        if explanation is None:
            unexplained.append(site)
            continue
        used.add(explanation)
        print(f"{site}\n        {explanation.reason}")
    for file in sorted({site.file for site in counts}):
        own = [count for site, count in counts.items() if site.file == file]
        print(f"{file:<18} {sum(map(bool, own)):>4} of {len(own):>4} visited")
    for site in unexplained:
        print(f"not visited, not explained: {site}")
    stale = [explanation for explanation in EXPLANATIONS if explanation not in used]
    for explanation in stale:
        print(f"explains nothing any more: {explanation.file}: {explanation.text}")
    return 1 if unexplained or stale else 0


def main() -> int:
    """Runs both levels and reports; see the module."""
    parser = argparse.ArgumentParser(prog="make branches", description=__doc__)
    ci = settings.get_profile("ci").max_examples
    parser.add_argument("--examples", type=int, default=ci, help="of level 2")
    parser.add_argument("--simulations", type=int, default=100, help="of each scenario of level 3")
    parser.add_argument("--all", action="store_true", help="also list what was visited, how often")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    texts, sites = instrumented()
    visits = Visits(Counter(), Counter(), set())
    with asyncio.Runner() as runner, tempfile.TemporaryDirectory() as folder:
        store = EmbeddedStore(Path(folder))
        runner.run(store.start())
        try:
            socket = str(store.socket_path)
            run_machine(socket, texts, visits, options.examples)
            run_simulations(socket, texts, visits, options.simulations)
        finally:
            runner.run(store.stop())
    return report(places(visits, sites), everything=options.all)


__all__ = ["profiles"]


if __name__ == "__main__":
    sys.exit(main())
