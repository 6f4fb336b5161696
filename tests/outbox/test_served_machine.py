"""A state machine of the outbox on a real server, whose topic can be missing, full or in a restore.

The oracle is a second topic, which gets the same requests one by one. Whenever the outbox is empty,
both topics must hold the same tasks. The manual states the one exception: an enqueue that is
dropped for a later row does not use up its id.
"""

import asyncio
import contextlib
import functools
import itertools
import sys
from datetime import timedelta
from unittest import mock

import pytest
import sqlalchemy as sa
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from ddq import errors
from ddq.client import NewTask, OnConflict, SyncClient, TaskState, TopicSettings
from ddq.config import Settings
from ddq.deferred import order
from ddq.deferred.requests import KEY_CANCELS, Kind, Request, kind_of
from ddq.ops.backup.identity import marked_document
from ddq.outbox import relay
from ddq.outbox.background import send_by
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox, outbox_table
from ddq.outbox.table import RelayTable
from ddq.store.schema.keys import TOPICS
from tests.outbox.shop import HOUR, Crash
from tests.profiles import LONG
from tests.support.server import serving

pytestmark = [LONG, pytest.mark.slow]

IDS, KEYS = st.sampled_from("ab"), st.sampled_from("kl")
ENQUEUES = st.tuples(st.sampled_from(OnConflict), IDS, st.none() | KEYS)
REQUESTS = st.one_of(
    ENQUEUES,
    st.tuples(st.just(Kind.CANCEL), IDS, st.none()),
    st.tuples(st.sampled_from(KEY_CANCELS), st.none(), KEYS),
)
TOPIC_STATES = st.sampled_from(["healthy", "full", "missing", "restoring"])
FATES = st.sampled_from(["confirmed", "reply lost", "crash", "overtaken"])
NUMBERS = itertools.count()


def undoes(later, request):
    if later.kind in KEY_CANCELS:
        return later.key == request.key
    return later.kind in {Kind.CANCEL, Kind.DEBOUNCE} and later.task_id == request.task_id


class ServedMachine(RuleBasedStateMachine):
    def __init__(self, client, store):
        super().__init__()
        self.client, self.store = client, store
        self.topics = self.topic, self.oracle = f"shop{next(NUMBERS)}", f"oracle{next(NUMBERS)}"
        for topic in self.topics:
            client.create_topic(topic)
        client.enqueue(self.topic, b"", task_id="filler", delay=HOUR)
        self.engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool)
        outbox_table(sa.MetaData()).create(self.engine)
        self.outbox = SQLAlchemyOutbox(self.engine)
        (self.table,) = self.outbox.tables(self.topic)
        self.written, self.created, self.leases = [], set(), []

    @initialize(key=KEYS, is_running=st.booleans())
    def begin_with_a_task(self, key, is_running):
        self.write([(OnConflict.FAIL, "a", key)])
        self.compare()
        if is_running:
            self.lease("a")

    def write(self, requests):
        with self.engine.begin() as using:
            for how, task_id, key in requests:
                task = None
                if isinstance(how, OnConflict):
                    task = NewTask(
                        b"%d" % next(NUMBERS), task_id, delay=HOUR, on_conflict=how, key=key
                    )
                request = Request(self.topic, kind_of(task) if task else how, task_id, key, task)
                self.outbox.add(request, using)
                self.written.append(request)

    @rule(requests=st.lists(REQUESTS, min_size=1, max_size=5), state=TOPIC_STATES, fate=FATES)
    def write_and_relay(self, requests, state, fate):
        self.write(requests)
        with self.topic_in(state), contextlib.suppress(Crash):
            self.run_round(fate)

    @rule(task_id=IDS, key=KEYS, kinds=st.permutations(KEY_CANCELS))
    def cancel_the_key_of_a_running_task(self, task_id, key, kinds):
        """The other rules seldom line up a lease and both kinds of cancel for its key."""
        self.write([(OnConflict.DEBOUNCE, task_id, key)])
        self.lease(task_id)
        self.write([(kind, None, key) for kind in kinds])

    @contextlib.contextmanager
    def topic_in(self, state):
        """Put the topic into a state, and bring it back with its tasks, as a restore does."""
        if state == "healthy":
            yield
        elif state == "full":
            self.client.update_topic(self.topic, TopicSettings(max_tasks=1))
            yield
            self.client.update_topic(self.topic, TopicSettings(), reset="max_tasks")
        else:
            record = self.store.hget(TOPICS, self.topic)
            self.unregister()
            if state == "restoring":
                reserved = record[:24] + marked_document(record, "DELETING", "backup")
                self.store.hset(TOPICS, self.topic, reserved)
            yield
            self.unregister()
            self.store.hset(TOPICS, self.topic, record)

    def unregister(self):
        """Remove the topic from the registry and from the server's cache, and keep its tasks."""
        self.store.hdel(TOPICS, self.topic)
        with pytest.raises(errors.TopicNotFound):
            self.client.get_topic(self.topic)

    def run_round(self, fate="confirmed"):
        with self.engine.begin() as connection:
            connection.execute(sa.text("UPDATE ddq_outbox SET claimed_until_ms = 1"))
        table = RelayTable(self.table.database, self.topic)
        relay.Relay(table, functools.partial(self.send, fate)).run_round()

    def send(self, fate, requests, deadline_s):
        outcomes = self.client.run(send_by(self.client.client, requests, deadline_s))
        for request, outcome in zip(requests, outcomes, strict=True):
            if getattr(outcome, "created", False):
                self.created.add(request.task.payload)
        if fate == "crash":
            raise Crash
        if fate == "overtaken":
            self.run_round()
        return [errors.OutcomeUnknown("")] * len(requests) if fate == "reply lost" else outcomes

    def compare(self):
        for _ in self.written:
            if self.table.status().waiting:
                self.run_round()
        assert self.table.status().waiting == 0
        while self.written:
            request = self.written.pop(0)
            if not self.leaves_its_id_free(request):
                self.apply_to_oracle(request)
        assert self.held(self.topic) == self.held(self.oracle), "the topics differ"

    def leaves_its_id_free(self, request):
        return (
            request.task
            and request.task.payload not in self.created
            and any(undoes(later, request) for later in self.written)
            and self.get(self.oracle, request.task_id) is None
        )

    def apply_to_oracle(self, request):
        with contextlib.suppress(
            errors.FailedPrecondition, errors.TaskIdConflict, errors.TaskNotFound
        ):
            if task := request.task:
                is_debounce = request.kind is Kind.DEBOUNCE
                mode = OnConflict.DEBOUNCE_OR_FOLLOW if is_debounce else task.on_conflict
                self.client.enqueue(
                    self.oracle,
                    task.payload,
                    task_id=task.id,
                    delay=HOUR,
                    on_conflict=mode,
                    key=task.key,
                )
            elif request.kind is Kind.CANCEL:
                self.client.cancel(self.oracle, request.task_id)
            else:
                revokes = request.kind is Kind.REVOKE_KEY
                self.client.cancel_by_key(self.oracle, request.key, revoke_lease=revokes)

    def get(self, topic, task_id):
        with contextlib.suppress(errors.TaskNotFound):
            return self.client.get_task(topic, task_id)

    def held(self, topic):
        return {
            task.id: (task.state, task.payload, task.key, task.has_successor)
            for task in (self.get(topic, each) for each in "ab")
            if task and task.state in {TaskState.SCHEDULED, TaskState.LEASED}
        }

    @rule(task_id=IDS)
    def lease(self, task_id):
        self.compare()
        if (task := self.get(self.topic, task_id)) and task.state is TaskState.SCHEDULED:
            for topic in self.topics:
                self.client.reschedule(topic, task_id)
                self.leases += self.client.retrieve(topic, lease=HOUR, wait=timedelta(seconds=30))

    @rule()
    def ack(self):
        self.compare()
        while self.leases:
            with contextlib.suppress(errors.LeaseLost):
                self.client.ack(self.leases.pop())

    def teardown(self):
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self.engine.dispose)
            for topic in self.topics:
                cleanup.callback(self.client.delete_topic, topic)
            if sys.exception() is None:
                self.ack()
                self.compare()


@pytest.fixture
async def search(store_server, monkeypatch):
    def run(**options):
        with SyncClient(server.address) as client:
            run_state_machine_as_test(
                lambda: ServedMachine(client, store_server.sync),
                settings=settings(
                    stateful_step_count=8,
                    phases=[Phase.generate],
                    report_multiple_bugs=False,
                    **options,
                ),
            )

    monkeypatch.setattr(errors.TopicFull, "repeatable", False)  # the client would retry for 5 s
    with mock.patch.multiple(relay, WINDOWS=(4, 64), TURN_COUNT=2, SEND_S=60, log=mock.Mock()):
        async with serving(store_server, Settings(drain_ms=1, auto_create_topics=False)) as server:
            yield functools.partial(asyncio.to_thread, run)


@pytest.mark.search
async def test_the_rows_have_the_effect_of_their_requests_applied_one_by_one(search):
    await search(max_examples=settings().max_examples // 5)


def without_order_of_key_cancels(request, labels=order.labels):
    own, awaited = labels(request)
    return own, [label for label in awaited if label[0] not in KEY_CANCELS]


@pytest.mark.parametrize(
    "fault",
    [(relay, "_error_of", relay.failure), (order, "labels", without_order_of_key_cancels)],
    ids=["missing topic", "shared request id"],
)
async def test_the_machine_finds_a_lost_cancel(search, monkeypatch, fault):
    monkeypatch.setattr(*fault)
    with pytest.raises(AssertionError, match="the topics differ"):
        await search(max_examples=300, derandomize=True)
