"""Draws stories: short sequences of requests on single tasks.

The driver's ``Orders`` defines the fields of a payload.
"""

from __future__ import annotations

import itertools
import json
import random
import zlib
from collections.abc import Callable
from typing import Any

import msgspec

from chaos.application.generator.design import ENDINGS, MAX_RUN_MS, Design, TopicDesign
from chaos.application.traffic import Step, Story
from chaos.history.application import Call, Enqueue, Op
from chaos.workloads.actor import ms
from ddq.client import OnConflict, RetryPolicy, TopicSettings

CLIENTS = (1, 2, 3, 4)
LONG_LEASES = 2.2
"""The duration of a long handler, in lease durations."""


class Stories:
    """Draws the stories of one topic.

    Args:
        name: the prefix of every id; it must be unique among all instances.
    """

    def __init__(self, design: Design, topic: TopicDesign, name: str = "") -> None:
        self._name = name or topic.name
        self._numbers = itertools.count(1)
        self.rng = random.Random(f"stories/{design.seed}/{self._name}")
        self.design = design
        self.topic = topic
        self.settings = topic.settings or TopicSettings()

    def new_id(self) -> str:
        """Return an id that no other request or task has."""
        return f"{self._name}-{next(self._numbers)}"

    def enqueue(
        self,
        delay_ms: int,
        /,
        *,
        task: str = "",
        client: int = 0,
        on_conflict: OnConflict = OnConflict.FAIL,
        **orders: object,
    ) -> Enqueue:
        """Return a request for a task whose handler follows the orders."""
        name, options = self.new_id(), self._options()
        on_stop = self.rng.choice(self.design.on_stop)
        payload = json.dumps({"id": name, "on_stop": on_stop, **orders})
        if on_conflict is OnConflict.DEBOUNCE:
            options["debounce_limit"] = ms(self.rng.choice((500, 60_000)))
        return Enqueue(
            name,
            delay_ms,
            zlib.crc32(payload.encode()),
            payload,
            task=task or name,
            topic=self.topic.name,
            client=client,
            on_conflict=on_conflict.name,
            options=msgspec.to_builtins(options),
        )

    def call(self, op: Op, task: str = "", client: int = 0, **options: object) -> Call:
        """Return a request that changes a task or the topic."""
        delay_ms = self.rng.randrange(1, 1_000) if op == "reschedule" else 0
        options = msgspec.to_builtins(options)
        return Call(self.new_id(), op, self.topic.name, task, client, delay_ms, options=options)

    def _options(self) -> dict[str, Any]:
        """Draw fields of a NewTask, and options for how the driver sends the enqueue."""
        options: dict[str, Any] = {
            "headers": {"origin": self._name, "clé": "värde"},
            "retry_policy": RetryPolicy(6, ms(100), ms(500)),
            "absolute": True,
            "batch": True,
        }
        share = 0.25 * ("task-options" in self.design.features)
        chosen = {name: value for name, value in options.items() if self.rng.random() < share}
        if self.topic.role == "functions":
            chosen["function"] = self.rng.choice(("blocking", "coroutine"))
        return chosen

    def any(self) -> Story:
        """Return one of the stories that the design and the topic allow."""
        return self.rng.choice([self._plain, self._plain, *self._allowed()])()

    def one_of_each(self) -> list[Story]:
        """Return each story that is allowed, and a plain story with each ending."""
        endings = [each for each in ENDINGS if each in self.design.features]
        # A slow handler is still running when the caller stops a process.
        slow = [self.ending(ending, sleep_ms=400, delay_ms=0) for ending in endings]
        return [*slow, *(story() for story in self._allowed())]

    def _allowed(self) -> list[Callable[[], Story]]:
        features = self.design.features
        role = "general" if self.topic.role == "idle" else self.topic.role
        allowed: dict[Callable[[], Story], bool] = {
            self._plain: True,
            self._cancelled: True,
            self._ordered: "ordered-calls" in features and role != "polled",
            self._racing: "racing-calls" in features and role == "general",
            self._conditional: "racing-calls" in features and role == "general",
            self._reused: "reused-ids" in features and role == "general",
            self.overrun: bool(self.settings.max_run) and role in {"general", "functions"},
            self._expiring: "expiry" in features and role != "operated",
            self._keyed: "keys" in features and role in {"general", "functions"},
            self._dead: bool({"redrive", "delete-dead"} & {*features}) and role == "operated",
        }
        return [story for story, is_allowed in allowed.items() if is_allowed]

    def long(self) -> Story:
        """Return a story whose handler outlasts two leases.

        Only the first attempt is slow, so that retries do not prolong the drain.
        """
        lease = self.settings.default_lease_duration or ms(self.design.lease_ms)
        sleep_ms = round(LONG_LEASES * (lease / ms(1)))
        return [Step([self.enqueue(0, sleep_ms=sleep_ms, slow_attempts=1)])]

    def _plain(self) -> Story:
        endings = [each for each in ENDINGS if each in self.design.features]
        ending = self.rng.choice(["", *endings])
        sleep_ms = 0 if self.topic.role == "polled" else self.rng.choice((0, 0, 50, 400))
        return self.ending(ending, sleep_ms, self.rng.choice((0, self.rng.randrange(1_500))))

    def ending(self, ending: str, sleep_ms: int, delay_ms: int) -> Story:
        """Return a story whose handler has one of ``ENDINGS``, or simply returns."""
        rng, is_polled = self.rng, self.topic.role == "polled"
        orders: dict[str, Any] = {"sleep_ms": sleep_ms}
        if ending in {"raise", "exhaust"}:
            orders["failures"] = 1 if ending == "raise" else 100
        elif ending and not (is_polled and ending == "run-again"):
            orders |= {"ending": ending, "delay_ms": rng.randrange(1, 700)}
        request = self.enqueue(delay_ms, **orders)
        # Only this story uses threads, because calls from threads have no defined order.
        if "function" in request.options and "blocking-calls" in self.design.features:
            request.options["in_thread"] = rng.random() < 0.5
        if ending == "exhaust":
            request.options["retry_policy"] = msgspec.to_builtins(RetryPolicy(2, ms(100)))
        return [Step([request])]

    def _cancelled(self) -> Story:
        """Return a story in which a cancel races with the delivery."""
        request = self.enqueue(self.rng.randrange(100, 800))
        cancel = self.call("cancel", request.task, batch=self.rng.random() < 0.5)
        return [Step([request]), Step([cancel], request.delay_ms / 1_000 - 0.04)]

    def _ordered(self) -> Story:
        """Return a story in which one client must keep concurrent calls on one id in order."""
        client = self.rng.choice(CLIENTS)
        return self._at_once(lambda: client)

    def _racing(self) -> Story:
        return self._at_once(lambda: self.rng.choice(CLIENTS))

    def _at_once(self, client: Callable[[], int]) -> Story:
        rng, task = self.rng, self.new_id()
        # A task function cannot reschedule.
        ops: list[Op] = ["cancel"] if self.topic.role == "functions" else ["cancel", "reschedule"]
        choices: list[Op | OnConflict] = [*ops, *ops, *OnConflict, OnConflict.DEBOUNCE]
        requests: list[Enqueue | Call] = [self.enqueue(600, task=task, client=client())]
        for what in rng.choices(choices, k=rng.randrange(2, 5)):
            if isinstance(what, OnConflict):
                delay_ms = rng.randrange(200, 800)
                requests.append(
                    self.enqueue(delay_ms, task=task, client=client(), on_conflict=what)
                )
            else:
                requests.append(self.call(what, task, client(), batch=rng.random() < 0.3))
        return [Step(requests)]

    def _conditional(self) -> Story:
        """Return a story in which two clients replace the same revision of a task."""
        first, mode = self.enqueue(800), OnConflict.REPLACE_IF_SCHEDULED
        rivals = [self.enqueue(300, task=first.task, client=n, on_conflict=mode) for n in (1, 2)]
        for rival in rivals:
            rival.options["conditional"] = True
        return [Step([first], need="required"), Step(rivals)]

    def _reused(self) -> Story:
        """Return a story that reuses an id while its task runs, and again after it finishes."""
        rng, first = self.rng, self.enqueue(0, sleep_ms=800)

        def again() -> Enqueue:
            mode = rng.choice((OnConflict.DEBOUNCE, OnConflict.REPLACE_IF_FINISHED))
            return self.enqueue(rng.choice((0, 700)), task=first.task, client=1, on_conflict=mode)

        # After a revoke the old handler still runs, and its ack must not finish the new task.
        revoke = [self.call("revoke", first.task, 1)] if rng.random() < 0.5 else []
        return [Step([first]), Step([*revoke, again()], 0.25), Step([again()], 0.9)]

    def overrun(self) -> Story:
        """Return a story whose first attempt exceeds ``max_run``."""
        return [Step([self.enqueue(0, sleep_ms=3 * MAX_RUN_MS, slow_attempts=1)])]

    def _expiring(self) -> Story:
        """Return a story with a deadline.

        The deadline passes before the first delivery, before a later delivery, or during an outage.
        """
        ending = self.rng.choice(("", "retry", "snooze"))
        request = self.enqueue(self.rng.choice((0, 800)), ending=ending, delay_ms=700)
        request.expire_after_ms = self.rng.choice((1, 300, 1_500))
        return [Step([request])]

    def _keyed(self) -> Story:
        """Return a story that cancels a key while one of the key's tasks runs.

        A task with a similar key and a task enqueued after the cancel must both survive.
        """
        key, client = self.new_id(), self.rng.choice(CLIENTS)

        def keyed(key: str, delay_ms: int, **orders: Any) -> Enqueue:
            request = self.enqueue(delay_ms, client=client, **orders)
            request.key = key
            if self.topic.shards == 1 and client != CLIENTS[0]:
                # A slot for each task of the key, so only a leaked slot makes a task late. The
                # workload of tenants has keys whose tasks wait.
                request.options["key_limit"] = 4
            return request

        cancel = self.call(self.rng.choice(("cancel_key", "revoke_key")), client=client)
        cancel.key = key
        before = [keyed(key, 0, sleep_ms=500), keyed(key, 200), keyed(f"{key}0", 700)]
        return [Step(before), Step([keyed(key, 500), cancel, keyed(key, 300)], 0.15)]

    def _dead(self) -> Story:
        """Return a story in which an operator redrives or deletes one dead task."""
        request = self.enqueue(0, ending="dead-letter")
        op: Op = "redrive" if self.rng.random() < 0.5 else "delete_dead"
        return [
            Step([request]),
            Step([self.call(op, request.task, batch=self.rng.random() < 0.5)], 0.5),
        ]
