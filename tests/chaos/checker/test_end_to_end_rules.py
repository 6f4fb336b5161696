"""The rules of the end-to-end checker for reused ids, operators and the calm, on small logs."""

import pytest

from chaos.checker.end_to_end import Calm, Kind, check
from chaos.checker.end_to_end.calm import LONG_HANDLERS, STARTS_JUDGED
from chaos.history.application import (
    Acked,
    Call,
    End,
    Enqueue,
    Inventory,
    Ready,
    Result,
    Series,
    Settled,
    Signalled,
    Start,
    Topic,
)

CALM = Calm(10_000, 30_000, lateness_ms=250)


def enqueue(name="a", at=11_000, delay=0, outcome="ok", *, took=10, revision=0, **fields):
    result = Result("enqueue", name, outcome, topic="t", revision=revision, at_ms=at + took)
    return [Enqueue(name, delay, 7, topic="t", at_ms=at, **fields), result]


def call(op, at, task="", outcome="ok", *, took=10, error="", revision=0, running=0, **fields):
    name = f"{op}{at}"
    result = Result(
        "call", name, outcome, error, revision=revision, running=running, at_ms=at + took
    )
    return [Call(name, op, "t", task, at_ms=at, **fields), result]


def run(name="a", at=11_020, takes=10, outcome="ok", verdict="acked", *, by="w", end=(), **fields):
    about = {"id": name, "run": f"{name}{at}", "process": by}
    fields = {"crc": 7, "due_ms": at - 10, "leased_ms": at - 5, "lease_ms": 2_000} | fields
    over = {"at_ms": at + takes + 5, **about}
    return [
        Start(topic="t", at_ms=at, **about, **fields),
        End(outcome=outcome, at_ms=at + takes, **about, **dict(end)),
        Acked(**over) if verdict == "acked" else Settled(verdict=verdict, **over),
    ]


def judged(*parts, calm=CALM, slots=10, **held):
    """Judge a log in which the worker w has been at work since the start."""
    first = [Ready(slots=slots, process="w", at_ms=1), *enqueue("first", 50), *run("first", 70)]
    events = sorted([*first, *(each for part in parts for each in part)], key=lambda e: e.at_ms)
    return check([*events, Inventory(at_ms=40_000, **held)], calm=calm)


def kinds(*parts, **options):
    return {each.kind for each in judged(*parts, **options).violations}


def debounce(name, at, **fields):
    return enqueue(name, at, 500, task="a", on_conflict="DEBOUNCE", **fields)


STOPPED = {"outcome": "stopped", "takes": 300}
FAILED = {"outcome": "failed", "verdict": "nacked"}
DEAD = {"outcome": "dead", "verdict": "dead"}
AGAIN = {"end": {"next_id": "b", "next_crc": 7, "delay_ms": 500}}
SLOW = enqueue(delay=500, client=1, took=40, revision=5)

KEYED = enqueue(delay=500, key="k", client=1)

AT_ALL_TIMES = {
    "key cancelled": (None, KEYED, call("cancel_key", 11_001, key="k", client=1)),
    "key cancelled, and ran": (
        Kind.AFTER_CANCEL,
        KEYED,
        call("cancel_key", 11_001, key="k", client=1),
        run(at=11_520),
    ),
    "reported as running": (
        None,
        KEYED,
        call("cancel_key", 11_100, key="k", running=1),
        run(at=11_520, due_ms=11_050),
    ),
    "another key": (Kind.LOST, KEYED, call("revoke_key", 11_100, key="k0")),
    "a later task of the key": (
        Kind.LOST,
        KEYED,
        call("cancel_key", 10_999, key="k", client=1, took=50),
    ),
    "leased in time": (None, enqueue(expire_after_ms=100), run(at=11_200, leased_ms=11_100)),
    "stale by a lease": (Kind.STALE, enqueue(at=1_000, expire_after_ms=100), run(at=3_200)),
    "leased in time, and delivered by a late retry": (
        None,
        enqueue(at=1_000, expire_after_ms=100),
        run(at=3_000, lease_ms=100),
    ),
    "stale, and delivered by a late retry": (
        Kind.STALE,
        enqueue(at=1_000, expire_after_ms=100),
        run(at=3_200, lease_ms=100),
    ),
    "stopped, released": (None, enqueue(), run(**STOPPED, verdict="released"), run(at=11_400)),
    "stopped, acked": ({Kind.UNFINISHED_ACKED, Kind.DROPPED}, enqueue(), run(**STOPPED)),
    "another run succeeded": (
        Kind.UNFINISHED_ACKED,
        enqueue(at=1_000),
        run(at=1_020, verdict="lost"),
        run(at=2_000, **STOPPED),
    ),
    "replaced": (None, SLOW, debounce("b", 11_001, client=1, took=50), run("b", 11_520)),
    "replaced, and ran": (
        {Kind.AFTER_CANCEL, Kind.LOST},
        SLOW,
        debounce("b", 11_001, client=1, took=50),
        run(at=11_520),
    ),
    "clients may race": (
        None,
        enqueue(delay=500, client=1, took=40, on_conflict="DEBOUNCE"),
        debounce("b", 11_001, client=2),
        run(at=11_520),
    ),
    "an unknown call may come last": (
        None,
        call("cancel", 1_000, "a", "unknown", client=1),
        enqueue(at=2_000, client=1),
    ),
    "a confirmed call may not": (Kind.LOST, call("purge", 1_000), enqueue(at=2_000)),
    "nor one that has expired": (
        Kind.LOST,
        call("purge", 1_000, outcome="unknown"),
        enqueue(at=22_000),
    ),
    "in order": (None, SLOW, call("cancel", 11_001, "a", client=1, took=50, revision=6)),
    "older revision": (
        Kind.OUT_OF_ORDER,
        SLOW,
        call("cancel", 11_001, "a", client=1, revision=4),
    ),
    "not found": (
        Kind.OUT_OF_ORDER,
        SLOW,
        call("cancel", 11_001, "a", "failed", client=1, error="TaskNotFound"),
        run(at=11_520),
    ),
    "not found by another client": (
        None,
        SLOW,
        call("cancel", 11_001, "a", "failed", client=2, error="TaskNotFound"),
        run(at=11_520),
    ),
    "moved ahead": (None, SLOW, call("reschedule", 11_100, "a", delay_ms=10), run(at=11_130)),
    "moved back": (
        Kind.EARLY,
        SLOW,
        call("reschedule", 11_100, "a", delay_ms=900),
        run(at=11_520),
    ),
    "perhaps moved back": (
        None,
        SLOW,
        call("reschedule", 11_100, "a", "unknown", delay_ms=900),
        run(at=11_520),
    ),
    "snooze cut short": (
        Kind.EARLY,
        enqueue(),
        run(outcome="snoozed", verdict="snoozed", end={"delay_ms": 500}),
        run(at=11_200),
    ),
    "purged": (None, SLOW, call("purge", 11_100)),
    "purged, and ran": (Kind.AFTER_CANCEL, SLOW, call("purge", 11_100), run(at=11_520)),
    "purged on its way": (
        None,
        enqueue(),
        call("purge", 11_020),
        run(at=11_100, leased_ms=11_015, verdict="lost"),
    ),
    "a retry came after the deletion": (
        None,
        enqueue(at=1_000, took=3_000),
        run(at=1_020),
        call("delete_topic", 2_000),
        run(at=4_100),
    ),
    "ran again": (None, enqueue(), run(**AGAIN), run("b", 11_550, task="a")),
    "did not run again": (Kind.LOST, enqueue(), run(**AGAIN)),
    "ran again too soon": (Kind.EARLY, enqueue(), run(**AGAIN), run("b", 11_100)),
    "under another id": (Kind.NEVER_ENQUEUED, enqueue(), run(task="b")),
    "a dead letter vanished": (Kind.DROPPED, enqueue(), run(**DEAD)),
    "or was deleted": (None, enqueue(), run(**DEAD), call("delete_dead", 12_000, "a")),
}

IN_THE_CALM = {
    "stale": (Kind.STALE, enqueue(expire_after_ms=100), run(at=11_200)),
    "on time": (None, enqueue(), run(at=11_490, due_ms=11_000)),
    "late": (Kind.LATE, enqueue(), run(at=11_600, due_ms=11_000)),
    "late, whatever due time it names": (Kind.LATE, enqueue(), run(at=14_000)),
    "late before the calm": (None, enqueue(at=1_000), run(at=10_400, due_ms=1_000)),
    "still late in it": (Kind.LATE, enqueue(at=1_000), run(at=10_600, due_ms=1_000)),
    "late after it": (None, enqueue(at=29_800), run(at=35_000, due_ms=29_800)),
    "late until it was purged": (Kind.LATE, enqueue(), call("purge", 12_000)),
    "a late retry": (Kind.LATE, enqueue(), run(**FAILED), run(at=13_000, due_ms=12_000)),
    "paused": (None, call("pause", 10_500), enqueue(), call("resume", 13_000), run(at=13_100)),
    "resumed": (
        Kind.LATE,
        call("pause", 10_500),
        enqueue(),
        call("resume", 11_100),
        run(at=13_100),
    ),
    "no worker": (
        None,
        [Signalled("SIGTERM", process="w", at_ms=10_500)],
        enqueue(),
        run(at=14_000),
    ),
    "isolated": (
        None,
        enqueue("b", 1_000),
        run("b", 11_000, 2_000, isolated=True),
        enqueue(),
        run(at=13_100),
    ),
    "lease lost": (Kind.LEASE_LOST, enqueue(), run(**STOPPED, verdict="lost"), run(at=14_000)),
    "lost before the calm": (
        None,
        enqueue(at=9_000),
        run(at=9_900, **STOPPED, verdict="lost"),
        run(at=14_000),
    ),
    "revoked": (None, enqueue(), run(**STOPPED, verdict="lost"), call("revoke", 11_100, "a")),
    "overlap": (Kind.OVERLAP, enqueue(), run(takes=5_000, verdict="lost"), run(at=14_000, by="v")),
    "twice": (Kind.DUPLICATE, enqueue(), run(verdict="nacked"), run(at=14_000)),
    "twice before": (None, enqueue(at=1_000), run(at=1_020, verdict="unknown"), run(at=14_000)),
    "max_run": (None, [Topic("t", max_run_ms=1_000)], enqueue(), run(takes=1_400)),
    "beyond max_run": (
        Kind.BEYOND_LIMIT,
        [Topic("t", max_run_ms=1_000)],
        enqueue(),
        run(takes=1_600),
    ),
}


@pytest.mark.parametrize("name", [*AT_ALL_TIMES, *IN_THE_CALM])
def test_each_violation_is_named_and_allowed_outcomes_are_not(name):
    expected, *parts = (AT_ALL_TIMES | IN_THE_CALM)[name]
    expected = expected if isinstance(expected, set) else {expected} - {None}
    assert kinds(*parts) == expected
    assert kinds(*parts, calm=None) == (expected if name in AT_ALL_TIMES else set())


def waiting(share):
    return Calm(10_000, 30_000, 250, lambda begin_ms, end_ms: share * (end_ms - begin_ms))


@pytest.mark.parametrize("name", ["late", "lease lost"])
def test_only_a_cpu_wait_that_is_long_enough_excuses(name):
    kind, *parts = IN_THE_CALM[name]
    slow = enqueue("b", 10_700) + run("b", 11_100, leased_ms=10_710, due_ms=10_700)
    for share, expected in ((1.0, set()), (0.1, {kind})):
        assert kinds(*parts, slow, calm=waiting(share)) == expected


def test_cpu_waits_that_delayed_no_delivery_or_ack_excuse_no_lost_lease():
    kind, *parts = IN_THE_CALM["lease lost"]
    assert kinds(*parts, calm=waiting(1.0)) == {kind}


def test_a_dead_letter_stays_until_a_confirmed_redrive():
    dead = enqueue(), run(**DEAD)
    assert kinds(*dead, call("redrive", 12_000, outcome="unknown"), dead=["a"]) == set()
    assert kinds(*dead, call("redrive", 12_000), dead=["a"]) == {Kind.DROPPED}
    assert kinds(enqueue(), run(**FAILED), dead=["a"]) == {Kind.DROPPED}


@pytest.mark.parametrize(
    ("expire_after_ms", "expired_ms", "kind"),
    [
        (300, 11_800, None),
        (300, 11_300, Kind.EXPIRED_EARLY),
        (0, 11_800, Kind.EXPIRED_EARLY),
        (1_500, 13_000, Kind.LATE),
    ],
)
def test_a_task_expires_only_at_a_deadline_that_it_could_not_meet(
    expire_after_ms, expired_ms, kind
):
    task = enqueue(delay=500, expire_after_ms=expire_after_ms)
    assert kinds(task, expired={"a": expired_ms}) == {kind} - {None}


def test_only_an_old_dead_letter_is_purged_by_retention():
    topic = [Topic("t", dead_retention_ms=20_000)]
    assert kinds(topic, enqueue(), run(**DEAD)) == set()
    assert kinds(topic, enqueue(at=25_000), run(at=25_020, **DEAD)) == {Kind.DROPPED}
    assert kinds(topic, enqueue()) == {Kind.LOST}


def backlog(gap_ms, takes_ms):
    """Ten tasks that are due together, and start one after the other."""
    return [
        enqueue(f"b{n}") + run(f"b{n}", 11_020 + n * gap_ms, takes_ms, due_ms=11_000)
        for n in range(10)
    ]


@pytest.mark.parametrize(
    ("limits", "slots", "gap_ms", "takes_ms", "kind"),
    [
        ({}, 10, 400, 300, Kind.LATE),
        ({}, 1, 400, 300, None),
        ({"max_leased": 1}, 10, 400, 300, None),
        ({"max_leased": 1}, 10, 900, 300, Kind.LATE),
        ({"max_leased": 2}, 10, 10, 300, Kind.BEYOND_LIMIT),
        ({"max_leases_per_second": 10}, 10, 100, 10, None),
        ({"max_leases_per_second": 10}, 10, 10, 10, Kind.BEYOND_LIMIT),
        ({"max_leases_per_second": 10}, 10, 700, 10, Kind.LATE),
    ],
)
def test_slots_and_limits_excuse_a_backlog_and_must_be_kept(limits, slots, gap_ms, takes_ms, kind):
    found = kinds([Topic("t", **limits)], *backlog(gap_ms, takes_ms), slots=slots)
    assert found == {kind} - {None}


def full_worker(prefetch, busy_until, wait_ms=0):
    """The worker p has one slot, which is taken from 10,900 ms on; w is free."""
    ready = Ready(slots=1, prefetch=prefetch, prefetch_wait_ms=wait_ms, process="p", at_ms=1)
    return [ready, *enqueue("long", 10_880), *run("long", 10_900, busy_until - 10_900, by="p")]


@pytest.mark.parametrize(
    ("prefetch", "leased_ms", "busy_until", "kind"),
    [
        (4, 11_010, 12_990, None),
        (0, 11_010, 12_990, Kind.LATE),
        (4, 12_000, 12_990, Kind.LATE),
        (4, 11_010, 12_000, Kind.LATE),
    ],
)
@pytest.mark.parametrize("is_released", [False, True])
def test_prefetch_excuses_only_the_time_in_a_full_worker(
    prefetch, leased_ms, busy_until, kind, is_released
):
    if is_released:
        released = Settled("a", "r", "released", leased_ms, process="p", at_ms=12_990)
        delivery = [released, *run(at=13_000, due_ms=11_000)]
    else:
        delivery = run(at=13_000, due_ms=11_000, leased_ms=leased_ms, by="p")
    assert kinds(full_worker(prefetch, busy_until), enqueue(), delivery) == {kind} - {None}


@pytest.mark.parametrize(("wait_ms", "is_late"), [(2_000, False), (100, True)])
def test_a_computed_prefetch_excuses_only_its_stated_wait(wait_ms, is_late):
    delivery = run(at=13_000, due_ms=11_000, leased_ms=11_010, by="p")
    assert bool(kinds(full_worker(0, 12_990, wait_ms), enqueue(), delivery)) is is_late


@pytest.mark.parametrize(("max_leased", "kind"), [(2, None), (3, Kind.LATE)])
def test_a_prefetched_task_counts_against_max_leased(max_leased, kind):
    prefetched = enqueue() + run(at=13_000, due_ms=11_000, leased_ms=11_010, by="p")
    held_back = enqueue("b") + run("b", 13_020, due_ms=11_000)
    topic = [Topic("t", max_leased=max_leased)]
    assert kinds(topic, full_worker(4, 12_990), prefetched, held_back) == {kind} - {None}


def test_gates_count_only_what_began_and_ended_in_the_calm():
    timings = {"in": (11_000, 4_100), "short": (11_000, 3_900), "before": (9_000, 4_100)}
    timings["after"] = (28_000, 4_100)
    parts = [enqueue(name, at) + run(name, at + 20, takes) for name, (at, takes) in timings.items()]
    counts = judged(*parts).counts
    assert (counts[LONG_HANDLERS], counts[STARTS_JUDGED]) == (1, 3)


@pytest.mark.parametrize(
    ("skips", "left_out", "is_lost"), [(0, 0, 0), (0, 6, 1), (1, 6, 0), (1, 60, 1)]
)
def test_a_series_has_no_gap_and_no_end(skips, left_out, is_lost):
    seconds = [each for each in range(2, 100, 2) if each != left_out]
    runs = [run(f"s@{each}000", each * 1_000 + 20, crc=0) for each in seconds if each < 40]
    upcoming = [f"s@{each}000" for each in seconds if each >= 40]
    found = kinds([Series("s", "t", 2_000, bool(skips))], *runs, upcoming=upcoming)
    assert found == ({Kind.LOST} if is_lost else set())


@pytest.mark.parametrize(("started_ms", "expected"), [(13_400, set()), (13_600, {Kind.LATE})])
def test_the_takeover_from_a_killed_scheduler_delays_a_start(started_ms, expected):
    calm = Calm(10_000, 30_000, 250, takeovers_ms=[(11_000, 13_000)])
    assert kinds(enqueue(), run(at=started_ms), calm=calm) == expected


@pytest.mark.parametrize(("outcome", "expected"), [("unknown", set()), ("failed", {Kind.LATE})])
def test_a_pause_with_a_definite_error_holds_nothing_back(outcome, expected):
    assert kinds(call("pause", 10_500, outcome=outcome), enqueue(), run(at=15_000)) == expected


@pytest.mark.parametrize(
    ("verdict", "max_run_ms", "expected"),
    [("released", 0, set()), ("nacked", 0, {Kind.NOT_RELEASED}), ("nacked", 300, set())],
)
def test_a_stopping_worker_releases_the_task_that_it_interrupts(verdict, max_run_ms, expected):
    others = [Topic("t", max_run_ms=max_run_ms), Signalled("SIGTERM", at_ms=11_100, process="w")]
    parts = enqueue(), run(verdict=verdict, **STOPPED), run(at=11_400), others
    assert kinds(*parts, calm=None) == expected


@pytest.mark.parametrize(
    ("unleased_ms", "waited_ms", "expected"),
    [(500, 0, set()), (501, 0, {Kind.NOT_STOPPED}), (900, 400, set())],
)
def test_a_handler_is_asked_to_stop_once_its_lease_is_lost(unleased_ms, waited_ms, expected):
    parts = enqueue(at=1_000), run(at=1_020, takes=4_000, end={"unleased_ms": unleased_ms})
    assert kinds(*parts, calm=Calm(10_000, 30_000, 250, lambda *_: waited_ms)) == expected
