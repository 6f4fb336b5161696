"""Random histories of the specification, with lost replies and requests."""

from __future__ import annotations

import random
from typing import Any

from chaos.history.operations import (
    Lease,
    RetrySettings,
)
from chaos.history.synthetic import SyntheticHistory
from models.operations import State
from models.queue import index

STEPS = 120
SETTLING = (
    "ack", "ack", "ack", "run_again", "run_again", "nack", "nack", "release", "snooze", "extend",
)  # fmt: skip
"""How leases are ended, as often as each is needed for every seeded mutation to take effect."""
OWN_POLICIES = {4: RetrySettings(1, 0, 400, 2.0, 0.1), 8: RetrySettings(3, 200, 400, 2.0, 0.1)}
"""Of some tasks, in place of their topic's, by the last digit of the history's number."""
OPTIONS = {"one": (150, "k"), "two": (0, "k1"), "three": (700, "k"), "four": (3, "")}
"""By content, the ``expire_after`` in ms and the key of tasks in a history with options."""


class HistoryGenerator:
    """Issues random operations, by processes that have one operation under way at a time."""

    def __init__(
        self, seed: int, *, options: bool = False, follows: bool = False, retries: bool = False
    ) -> None:
        self.retries = retries
        self.follows = follows
        self.options = options
        self.key_cancels: list[tuple[str, bool, str]] = []
        self.rng = random.Random(seed)
        retention_ms = self.rng.choice([3_600_000, 3_600_000, 2_000])
        policy = RetrySettings(self.rng.choice([1, 2, 4]), self.rng.choice([0, 100]), 400, 2.0, 0.1)
        self.history = SyntheticHistory(seed=seed, policy=policy, retention_ms=retention_ms)
        # By content, since the digest of a real task covers its policy.
        self.policies = {"two": OWN_POLICIES.get(seed % 10)}
        self.leases: list[Lease] = []
        self.requests: list[str] = []
        self.lives = 0
        self.acts = 0

    def run(self) -> SyntheticHistory:
        """The whole history."""
        for _ in range(STEPS):
            self.act()
        # Tasks must keep expiring for as long as overlap() can prolong the last operations.
        for _ in range(4 if self.options else 0):
            self.history.expire()
            self.history.wait(0.2)
        return self.history

    def how(self) -> dict[str, Any]:
        """Mostly answered; sometimes the reply is lost, or the request."""
        chance = self.rng.random()
        how = {"process": f"x.{self.lives}"}
        if chance < 0.12:
            self.lives += 1
            return how | {"lost": True, "arrives": chance < 0.08}
        return how

    def task(self) -> str:
        # Few at a time, so that operations meet; ever new ones, so that there is something to do.
        return f"task{self.acts // 12 + self.rng.randrange(5)}"

    def lease(self) -> Lease | None:
        return self.rng.choice(self.leases[-6:]) if self.leases else None

    def act(self) -> None:
        history, rng = self.history, self.rng
        chosen = rng.choice([self.produce, self.deliver, self.settle, self.settle, self.operate])
        chosen()
        if self.follows and rng.random() < 0.4:
            self.follow()
        if self.retries and rng.random() < 0.25:
            self.deliver_on_retry()
        self.acts += 1
        if self.options:
            history.expire()
        # An expiry may be 250 ms late at most.
        history.wait(rng.choice([0.0, 0.01, 0.1, 0.2 if self.options else 0.3]))
        if rng.random() < 0.7:
            history.reap()
            history.promote()

    def produce(self, task: str = "") -> None:
        history, rng, task = self.history, self.rng, task or self.task()
        kind = rng.random()
        if kind < 0.4:
            mode = rng.choice(
                ["fail", "fail", "existing", "replace_scheduled", "replace_finished", "debounce"]
            )
            content = rng.choice([*OPTIONS] if self.options else ["one", "two"])
            expire_after_ms, key = OPTIONS[content] if self.options else (0, "")
            delay_ms = rng.choice([0, 100])
            limit_ms = rng.choice([50, 150]) if mode == "debounce" else None
            history.enqueue(
                task,
                content,
                delay_ms=delay_ms,
                on_conflict=mode,
                policy=self.policies.get(content),
                limit_ms=limit_ms,
                expire_after_ms=expire_after_ms,
                key=key,
                **self.how(),
            )
        elif kind < 0.7:
            history.cancel(task, revoke=rng.random() < 0.3, **self.how())
        elif kind < 0.85:
            history.reschedule(task, delay_ms=rng.choice([0, 150]), **self.how())
        else:
            history.get(task, process=f"x.{self.lives}")

    def follow(self) -> None:
        """Give a task a successor, or cancel or read it. A leased task is preferred."""
        history, rng = self.history, self.rng
        task = rng.choice([*(each.id for each in index(history.shard, State.LEASED)), self.task()])
        kind = rng.random()
        if kind < 0.75:
            content = rng.choice([*OPTIONS])
            expire_after_ms, key = OPTIONS[content] if self.options else (0, "")
            history.enqueue(
                task,
                f"{content}-{self.acts}",
                delay_ms=rng.choice([0, 100, 600]),
                on_conflict="debounce_or_follow",
                policy=self.policies.get(content),
                limit_ms=rng.choice([None, 150, 700]),
                expire_after_ms=expire_after_ms,
                key=key,
                **self.how(),
            )
        elif kind < 0.9:
            history.cancel(task, revoke=rng.random() < 0.3, **self.how())
        else:
            history.get(task, process=f"x.{self.lives}")

    def deliver(self) -> None:
        rng = self.rng
        request_id = f"r{rng.getrandbits(32)}"
        if self.requests and rng.random() < 0.25:
            request_id = rng.choice(self.requests[-2:])
        self.requests.append(request_id)
        self.leases += self.history.retrieve(
            max_tasks=rng.choice([1, 2]), lease_ms=rng.choice([200, 2_000]),
            request_id=request_id, **self.how(),
        )  # fmt: skip

    def deliver_on_retry(self) -> None:
        """Lose a Retrieve's reply, and aim requests at its tasks before the client retries it."""
        history, rng = self.history, self.rng
        asked = {"max_tasks": rng.choice([1, 2]), "lease_ms": rng.choice([200, 2_000])}
        asked |= {"request_id": f"r{rng.getrandbits(32)}", "process": f"retrying.{self.acts}"}
        before = {each.id for each in index(history.shard, State.LEASED)}
        history.retrieve(**asked, lost=True)
        history.events.pop()
        invocation = history.events.pop()
        leased = sorted({each.id for each in index(history.shard, State.LEASED)} - before)
        for _ in range(rng.randrange(5) if leased else 0):
            task = rng.choice(leased)
            if rng.random() < 0.2:
                history.cancel(task, revoke=True, **self.how())
            elif self.options and rng.random() < 0.2:
                self.cancel_by_key()
            elif self.follows and rng.random() < 0.3:
                self.follow()
            else:
                self.produce(task)
        if not self.options and rng.random() < 0.2:
            history.wait(0.25)
            history.reap()
        self.leases += history.retrieve(**asked)
        history.events[-2] = invocation

    def settle(self) -> None:
        lease = self.lease()
        if lease is None:
            return
        name = self.rng.choice(SETTLING)
        getattr(self.history, name)(lease, **self.how())

    def operate(self) -> None:
        if self.rng.random() < 0.3:
            self.history.redrive(self.task())
        elif self.options and self.rng.random() < 0.2:
            self.history.delete_dead_tasks(*self.rng.choice([(), (self.task(),)]), **self.how())
        elif self.options and self.rng.random() < 0.2:
            self.cancel_by_key()

    def cancel_by_key(self) -> None:
        rng = self.rng
        if not self.key_cancels or rng.random() < 0.7:
            self.key_cancels.append(
                (rng.choice(["k", "k1"]), rng.random() < 0.3, f"c{len(self.key_cancels)}")
            )
        key, revoke, request_id = self.key_cancels[-1]
        self.history.cancel_by_key(key, revoke=revoke, request_id=request_id, **self.how())


SPREAD_MS = (0.0, 5.0, 50.0, 300.0)
"""By how much some operations begin earlier and are answered later, one for each history."""


def generate(seed: int, **features: bool) -> SyntheticHistory:
    """The history that a seed draws, one operation after the other."""
    return HistoryGenerator(seed, **features).run()


def with_retries(seed: int) -> dict[str, bool]:
    """The features of a seed's history whose client retries Retrieves within one call."""
    return {"options": seed % 2 == 0, "follows": seed % 5 < 2, "retries": True}


def overlap(history: SyntheticHistory, seed: int) -> SyntheticHistory:
    """Lets operations overlap: each takes longer, and what it did happened when it did before.

    A lease is used only when the reply that brought it has arrived, which is before it expires.
    An operation whose outcome is unknown may take effect when its caller has given up.
    """
    rng = random.Random(seed)
    most_ns = int(rng.choice(SPREAD_MS) * 1e6)
    pairs = list(zip(history.events[::2], history.events[1::2], strict=True))
    first_use_ns: dict[str, int] = {}
    for begin, _ in pairs:
        token = begin["request"].get("token")
        if token:
            first_use_ns.setdefault(token, begin["time_ns"])
    arrived_ns: dict[str, int] = {}
    for number, (begin, end) in enumerate(pairs):
        spread_ns = rng.choice([0, most_ns])
        begin["process"] = end["process"] = f"{begin['process']}-{number}"
        token = begin["request"].get("token")
        earliest_ns = max(1, arrived_ns.get(token, 0))
        begin["time_ns"] = max(earliest_ns, begin["time_ns"] - rng.randint(0, spread_ns))
        if end["type"] == "info":
            end["time_ns"] = begin["time_ns"] + rng.randint(0, 2 * spread_ns)
            continue
        leases = end["reply"].get("leases", [])
        lasts_ns = [(lease["expire_ms"] - lease["store_ms"]) * 1_000_000 for lease in leases]
        late_ns = min([rng.randint(0, spread_ns), *lasts_ns])
        # A lease that is reported again has perhaps been used by now.
        tokens = {lease["token"] for lease in leases} - arrived_ns.keys()
        uses_ns = [first_use_ns[token] for token in tokens if token in first_use_ns]
        end["time_ns"] = min([end["time_ns"] + late_ns, *uses_ns])
        arrived_ns |= dict.fromkeys(tokens, end["time_ns"])
    history.events.sort(key=lambda event: event["time_ns"])
    return history
