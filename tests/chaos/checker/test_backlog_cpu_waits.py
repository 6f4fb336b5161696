"""G14 judges a backlog by the time that ddq took for each delivery, however slow the machine is.

The reference plays a process millisecond by millisecond, so it knows that time exactly. The checker
sees only the calls and a sample of the process every 50 ms.
"""

import itertools
import random

import msgspec
import pytest

from chaos.checker.facts.timeline import MS
from chaos.history.notes import CreditNote, StopNote
from chaos.history.synthetic import WALL_MS, SyntheticHistory, write_run
from chaos.history.waits import PERIOD_MS, WaitSample
from tests.chaos.checker.test_promises import broken, explanation, judged

STREAM_ID = "5" * 16


def starved_milliseconds(rng):
    """Return whether the process waits for a CPU, for each millisecond of two minutes."""
    longest_wait_ms, waits = rng.randint(15, 45), []
    while len(waits) < 120_000:
        waits += [True] * rng.randint(10, longest_wait_ms) + [False] * rng.randint(3, 12)
    return waits


def samples(kind, waits, name=""):
    waited_ms = [0, *itertools.accumulate(waits)]
    return [
        WaitSample(WALL_MS + at_ms, kind, "1", waited_ms[at_ms], at_ms - waited_ms[at_ms], name)
        for at_ms in range(0, len(waits), PERIOD_MS)
    ]


def backlog(own_ms, waits, *, is_stream, history=None):
    """Deliver a backlog in order. Each delivery needs its entry of ``own_ms`` on a CPU."""
    history = history or SyntheticHistory()
    for number in range(len(own_ms)):
        history.enqueue(f"t{number}")
    history.promote()
    if is_stream:
        history.note(STREAM_ID, "credit", CreditNote(len(own_ms)))
    for number, needed_ms in enumerate(own_ms, 1):
        begin_ns = history.events[-1]["time_ns"] + 1
        running = (at for at in itertools.count(begin_ns // MS) if not waits[at])
        end_ms = next(itertools.islice(running, needed_ms, None))
        history.wait((end_ms - begin_ns // MS) / 1_000)
        request_id = f"{STREAM_ID}/{number}" if is_stream else ""
        lease = history.lease(process="w0", wait_ms=20_000, lease_ms=30_000, request_id=request_id)
        history.events[-2]["time_ns"] = begin_ns
        history.ack(lease, process="w0")
    if is_stream:
        history.note(STREAM_ID, "credit", CreditNote(0))
    return history


@pytest.mark.parametrize("is_stream", [False, True])
@pytest.mark.parametrize("seed", range(8))
def test_only_the_cpu_waits_of_a_delivery_excuse_it(tmp_path, seed, is_stream):
    rng = random.Random(seed)
    waits, kind = starved_milliseconds(rng), rng.choice(["server", "store"])
    prompt_ms = [rng.randint(150, 220) for _ in range(rng.randint(20, 40))]
    one_late_ms = [*prompt_ms]
    one_late_ms[rng.randrange(len(prompt_ms))] = rng.randint(700, 900)
    for name, own_ms, starved, expected in [
        ("prompt", prompt_ms, kind, set()),
        ("one-late", one_late_ms, kind, {"G14"}),
        ("bystander", prompt_ms, "scheduler", {"G14"}),
    ]:
        history = backlog(own_ms, waits, is_stream=is_stream)
        run = write_run(tmp_path / name, history)
        run.waits.write_bytes(msgspec.json.Encoder().encode_lines(samples(starved, waits)))
        results = judged(tmp_path / name, history)
        assert broken(results) == expected, f"{name}: {explanation(results)}"


@pytest.mark.parametrize("is_stream", [False, True])
@pytest.mark.parametrize(
    ("hit", "may_move"),
    [
        ("scheduler", False),
        ("scheduler-leader", False),
        ("scheduler-store", False),
        ("leader-store", False),
        ("stop scheduler1", False),
        ("api", True),
        ("client-api", True),
        ("master", True),
        ("stop api1", True),
    ],
)
def test_another_servers_waits_count_only_if_the_worker_may_have_moved_there(
    tmp_path, hit, may_move, is_stream
):
    rng, history = random.Random(f"{hit} {is_stream}"), SyntheticHistory()
    if hit.startswith("stop"):
        history.note(hit.split()[1], "stop", StopNote("SIGTERM"))
    else:
        history.fault("pause", hit, "inject")
        history.fault("pause", hit, "heal")
    history.wait(rng.uniform(30, 40))
    history.lead()
    waits = starved_milliseconds(rng)
    prompt_ms = [rng.randint(150, 220) for _ in range(rng.randint(20, 40))]
    backlog(prompt_ms, waits, is_stream=is_stream, history=history)
    starved = samples("server", waits, rng.choice(["api2", "api3"]))
    write_run(tmp_path, history).waits.write_bytes(msgspec.json.Encoder().encode_lines(starved))
    results = judged(tmp_path, history)
    assert broken(results) == (set() if may_move else {"G14"}), explanation(results)
