"""Draws the operations of a run from a seed."""

import random
from dataclasses import dataclass
from typing import NamedTuple

GREEN_POOLS = ("gevent", "eventlet")
POOLS = ("prefork", "solo", "threads", *GREEN_POOLS)
LEASE_S = 8
BLOCKS_S = 38
"""Longer than a task waits for a reply of the helper process."""


class Task(NamedTuple):
    """A task to publish.

    Attributes:
        ack: "early", or "late" for ``acks_late``.
        is_held: the task runs until the test releases it.
        blocks_s: how long the task blocks its worker's event loop.
    """

    name: str
    ack: str
    is_held: bool = False
    countdown_s: int = 0
    blocks_s: int = 0

    def __str__(self):
        traits = {
            "held": self.is_held,
            f"in {self.countdown_s} s": self.countdown_s,
            f"blocks {self.blocks_s} s": self.blocks_s,
        }
        return f"{self.name}({', '.join([self.ack, *filter(traits.get, traits)])})"


@dataclass(frozen=True)
class Plan:
    """Each operation is the name of a method of ``Player``, followed by its arguments."""

    seed: int
    pool: str
    concurrency: int
    operations: tuple[tuple, ...]

    @property
    def tasks(self):
        batches = (tasks for verb, *tasks in self.operations if verb == "publish")
        return {task.name: task for tasks in batches for task in tasks}

    def __str__(self):
        lines = ("  " + " ".join(map(str, each)) for each in self.operations)
        return "\n".join([f"seed {self.seed}, {self.pool} pool of {self.concurrency}:", *lines])


def draw(seed, pool):
    """Return two deploys, each of which gets a backlog, meets some trouble, and ends a worker."""
    rng = random.Random(f"{seed} {pool}")
    concurrency = 1 if pool == "solo" else rng.choice((2, 3))
    operations, names = [], []

    def publish(count, held_count):
        tasks = []
        for position in range(count):
            names.append(f"t{len(names)}")
            ack = rng.choice(("early", "early", "late"))
            is_first = position < held_count
            countdown_s = 0 if is_first else rng.choice((0, 0, 0, 0, 1, 4))
            tasks.append(Task(names[-1], ack, is_first or rng.random() < 0.3, countdown_s))
        operations.append(("publish", *tasks))

    def maybe(probability, *operation):
        if is_chosen := rng.random() < probability:
            operations.append(operation)
        return is_chosen

    def maybe_revoke():
        maybe(0.4, "revoke", *rng.sample(names[-6:], 2))

    if pool in GREEN_POOLS and rng.random() < 0.2:
        # Some neighbours still wait for their ack's confirmation when the event loop is blocked.
        concurrency = 12
        neighbours = (Task(f"neighbour{number}", "early") for number in range(concurrency - 1))
        operations.append(("publish", Task("blocker", "early", blocks_s=BLOCKS_S), *neighbours))
    # The next worker starts before or after the old one ends. The last one runs what is left.
    is_launched = False
    for worker, successor in (("w1", "w2"), ("w2", "w3")):
        publish(concurrency + rng.randint(4, 7), concurrency)
        maybe_revoke()
        if not is_launched:
            operations.append(("launch", worker))
        is_launched = maybe(0.25, "launch", successor)
        if rng.random() < 0.3:
            operations.append(("release",))
            publish(concurrency + 2, concurrency)
        maybe_revoke()
        if is_stalled := maybe(0.65, "stall", rng.choice(("store", "store", "server"))):
            maybe(0.85, "release")
            maybe(0.3, "wait", rng.choice((2, LEASE_S + 2)))
            is_stalled = not maybe(0.25, "resume")
        how = rng.choice(("warm", "warm", "warm", "cold", "kill"))
        operations.append((how, worker, rng.choice(("container", "container", "process"))))
        if is_stalled:
            operations.append(("resume",))
    if not is_launched:
        operations.append(("launch", "w3"))
    return Plan(seed, pool, concurrency, tuple(operations))
