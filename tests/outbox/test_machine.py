"""A state machine of transactions and relays, which crash and pause between any two actions.

The relays and their SQL are real, on SQLite with a virtual clock. The queue is a model with the two
properties that the relay needs: it rejects a request after its deadline, and recognizes a replay.
test_relay.py checks both on a real server, and test_served_machine.py the effects of the rows.
"""

import contextlib
import itertools
from dataclasses import dataclass
from unittest import mock

import pytest
import sqlalchemy as sa
from greenlet import getcurrent, greenlet
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule, run_state_machine_as_test

from ddq import errors
from ddq.client import KeyCancelled, NewTask
from ddq.deferred.requests import Kind, Request
from ddq.outbox import relay
from ddq.outbox.rows import columns_of
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox, outbox_table
from ddq.outbox.table import RelayTable
from tests.profiles import LONG

TABLE = outbox_table(sa.MetaData())
IDS, KEYS, RELAYS = st.sampled_from("ab"), st.sampled_from("kl"), st.sampled_from([0, 1])
REQUESTS = st.one_of(
    st.tuples(st.sampled_from([Kind.ENQUEUE, Kind.DEBOUNCE, Kind.REPLACE]), IDS, st.none() | KEYS),
    st.tuples(st.just(Kind.CANCEL), IDS, st.none()),
    st.tuples(st.just(Kind.CANCEL_KEY), st.none(), KEYS),
)
FATES = st.sampled_from(["confirmed", "reply lost", "delayed", "unreachable", "rejected"])


@dataclass
class Row:
    id: int
    kind: Kind
    task_id: str | None
    key: str | None
    follows: set[int]
    """The rows that were committed, or in this row's transaction, when it was written."""

    def undoes(self, other):
        if other.kind in {Kind.CANCEL, Kind.CANCEL_KEY} or other.id >= self.id:
            return False
        if self.kind is Kind.CANCEL_KEY:
            return self.key == other.key
        return self.kind in {Kind.CANCEL, Kind.DEBOUNCE} and self.task_id == other.task_id

    def concerns(self, other):
        if (self.kind is Kind.CANCEL_KEY) != (other.kind is Kind.CANCEL_KEY):
            return self.key == other.key
        return self.task_id is not None and self.task_id == other.task_id


class PausingTable(RelayTable):
    def __init__(self, database):
        super().__init__(database, "shop")
        self._now_ms = "now_ms()"

    def _run(self, *statements):
        getcurrent().parent.switch()
        return super()._run(*statements)


class OutboxMachine(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool)
        with self.engine.begin() as connection:
            connection.connection.create_function("now_ms", 0, lambda: self.now_s * 1_000)
            TABLE.create(connection)
        (self.table,) = SQLAlchemyOutbox(self.engine).tables("shop")
        self.now_s, self.numbers, self.fate = 1, itertools.count(1), "confirmed"
        self.open, self.committed, self.applied, self.delayed = [], {}, {}, []
        self.refusing = set()
        self.row_of = {}
        self.patches = contextlib.ExitStack()
        self.patches.enter_context(
            mock.patch.multiple(relay, WINDOWS=(3, 9), TURN_COUNT=2, log=mock.Mock())
        )
        self.patches.enter_context(
            mock.patch.object(relay, "_request", self.noting(relay._request))
        )
        self.relays = [greenlet(self.run_relay), greenlet(self.run_relay)]

    def noting(self, make):
        def note(topic, row, claimed):
            request = make(topic, row, claimed)
            self.row_of[id(request)] = self.committed[row.id]
            return request

        return note

    def run_relay(self):
        running = relay.Relay(PausingTable(self.table.database), self.send, lambda: self.now_s)
        while True:
            running.run_round()

    def send(self, requests, deadline_s):
        getcurrent().parent.switch("sending")
        # The requests of a step may arrive in any order.
        sent = [(self.row_of[id(each)], each.request_id, deadline_s) for each in reversed(requests)]
        if self.fate == "unreachable":
            return [errors.NotConnected("")] * len(sent)
        if self.fate == "rejected":
            self.refusing.add(sent[0][0].id)
        if self.fate == "delayed":
            self.delayed += sent
        else:
            outcomes = [self.apply(*each) for each in sent][::-1]
            if self.fate != "reply lost":
                return outcomes
        return [errors.OutcomeUnknown("")] * len(sent)

    def apply(self, row, request_id, deadline_s):
        if self.now_s > deadline_s:
            return errors.RequestExpired("")
        if row.id in self.applied:
            assert self.applied[row.id] == request_id, f"{row} took effect twice"
        elif row.id in self.refusing:
            return errors.InvalidArgument("rejected")
        else:
            for other in map(self.committed.get, self.applied):
                assert not (row.id in other.follows and row.concerns(other)), f"{row} is too late"
            self.applied[row.id] = request_id
        return KeyCancelled(0, 0)

    @rule(requests=st.lists(REQUESTS, min_size=1, max_size=3), commits=st.booleans())
    def write(self, requests, commits):
        """Rows get their ids now and become visible at the commit, as in PostgreSQL."""
        rows = []
        for request in requests:
            rows.append(Row(next(self.numbers), *request, {*self.committed, *(r.id for r in rows)}))
        self.open.append(rows)
        if commits:
            self.commit(-1)

    @precondition(lambda self: self.open)
    @rule(which=st.sampled_from([0, -1]))
    def commit(self, which):
        with self.engine.begin() as connection:
            for row in self.open.pop(which):
                task = None if row.kind.startswith("cancel") else NewTask(key=row.key)
                columns = columns_of(Request("shop", row.kind, row.task_id, row.key, task))
                connection.execute(TABLE.insert(), columns | {"id": row.id, "created_ms": 0})
                self.committed[row.id] = row

    @precondition(lambda self: self.committed)
    @rule(which=RELAYS, actions=st.integers(1, 9), fate=FATES)
    def advance(self, which, actions, fate):
        self.fate = fate
        for _ in range(actions):
            self.relays[which].switch()

    @precondition(lambda self: any(self.relays))
    @rule(which=RELAYS)
    def crash(self, which):
        self.relays[which].throw()
        self.relays[which] = greenlet(self.run_relay)

    @precondition(lambda self: any(self.relays))
    @rule(seconds=st.sampled_from([1, 4, 8]))
    def wait(self, seconds):
        self.now_s += seconds

    @rule(which=RELAYS, first=REQUESTS, second=REQUESTS)
    def pause_before_sending(self, which, first, second):
        """The other rules seldom line up a pause after a claim, a takeover and a later row."""
        self.write([first], commits=True)
        for _ in range(9):
            if self.relays[which].switch() == "sending":
                break
        self.write([second], commits=True)
        self.wait(relay.CLAIM_MS // 1_000)
        self.advance(1 - which, 12, "confirmed")

    @precondition(lambda self: self.delayed)
    @rule()
    def deliver_late(self):
        self.apply(*self.delayed.pop(0))

    @precondition(lambda self: self.refusing)
    @rule()
    def retry(self):
        self.refusing -= {*self.table.retry()}

    def teardown(self):
        with self.patches:
            self.patches.callback(self.engine.dispose)
            for each in self.relays:
                self.patches.callback(each.throw)
            if not any(each.dead for each in self.relays):
                self.drain()

    def drain(self):
        """One relay empties the outbox while the other stays paused, and then that one resumes."""
        self.now_s += relay.CLAIM_MS // 1_000
        for _ in range(len(self.committed) + 5):
            if self.table.status().waiting:
                self.advance(0, 12, "confirmed")
                self.now_s += 2
        assert self.table.status().waiting == 0
        self.advance(1, 6, "confirmed")
        while self.delayed:
            self.deliver_late()
        kept = {row.id for state in ("rejected", "superseded") for row in self.table.rows(state)}
        assert kept <= self.refusing
        for row in self.committed.values():
            is_undone = any(later.undoes(row) for later in self.committed.values())
            assert row.id in self.applied or row.id in kept or is_undone, f"{row} is lost"


@pytest.mark.search
@LONG
def test_each_row_takes_effect_once_and_in_order():
    search = settings(max_examples=settings().max_examples // 2)
    run_state_machine_as_test(OutboxMachine, settings=search)


def with_a_new_request_id(topic, row, claimed, make=relay._request):
    return make(topic, row, claimed._replace(request_id=str(claimed.until_ms)))


@LONG
@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "fault", "finding"),
    [
        ("SEND_S", 1e9, "too late"),
        ("labels", lambda _: ([], []), "too late"),
        ("_request", with_a_new_request_id, "twice"),
        ("failure", lambda *_: None, "is lost"),
    ],
)
def test_the_machine_finds_a_planted_fault(monkeypatch, name, fault, finding):
    monkeypatch.setattr(relay, name, fault)
    search = settings(
        max_examples=300, derandomize=True, phases=[Phase.generate], report_multiple_bugs=False
    )
    with pytest.raises(AssertionError, match=finding):
        run_state_machine_as_test(OutboxMachine, settings=search)
