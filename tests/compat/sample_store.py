"""The content of a recorded store, and the reading of it.

This module also runs with the code of the recorded commit, so it asks which features exist.
"""

import dataclasses
import enum
import hashlib
import inspect
import time
import uuid
from datetime import UTC, datetime, timedelta

import grpc
from google.protobuf.json_format import MessageToDict, ParseDict

from ddq.client import (
    Client,
    NewTask,
    OnConflict,
    RetryPolicy,
    SyncClient,
    TaskState,
    TopicSettings,
)
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import delay_queue_service_pb2_grpc as queue_grpc

HOUR, DAY, WAIT = timedelta(hours=1), timedelta(days=1), timedelta(seconds=30)
TOPICS = {"plain": 1, "sharded": 4}
KEYS = ("order:7", "order:70 é")
TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
RESULT = bytes(range(256))


def features():
    """Return the optional features of the imported ddq."""
    names = {field.name for field in dataclasses.fields(NewTask)} | {*OnConflict.__members__}
    names |= {*dir(Client), *inspect.signature(Client.ack).parameters}
    return sorted(names & {"snooze", "key", "DEBOUNCE_OR_FOLLOW", "key_limit", "result"})


def uuid_of(label):
    return str(uuid.uuid5(uuid.NAMESPACE_OID, label))


def samples(label, features):
    """Return the arguments of enqueue for one task of each kind."""
    policy = RetryPolicy(7, timedelta(seconds=3), HOUR, 1.5, 0.25)
    found = [
        {"task_id": uuid_of(label), "payload": bytes(range(256))},
        {"task_id": uuid_of(label).upper(), "payload": b""},
        {"task_id": uuid_of(f"{label} policy"), "payload": b"p" * 70_000, "retry_policy": policy},
        {"task_id": f"{label}:é/{{x}}", "payload": b"h", "headers": {"k": "ü"}},
        {"task_id": f"{label}-traced", "payload": b"t", "headers": {"traceparent": TRACEPARENT}},
    ]
    if "key" in features:
        both = {"key": KEYS[1], "expire_after": DAY, "retry_policy": policy}
        found += [
            {"task_id": f"{label}-key", "payload": b"k", "key": KEYS[0]},
            {"task_id": f"{label}-deadline", "payload": b"d", "expire_after": DAY},
            {"task_id": uuid_of(f"{label} both"), "payload": b"b", "headers": {"k": "ü"}, **both},
        ]
    return found


def take(client, topic, count):
    leases = []
    while len(leases) < count:
        more = client.retrieve(topic, max_tasks=count - len(leases), lease=HOUR, wait=WAIT)
        assert more, f"{topic}: only {len(leases)} of {count} tasks were delivered"
        leases += more
    return leases


def until(condition):
    deadline_s = time.monotonic() + WAIT.total_seconds()
    while not condition():
        assert time.monotonic() < deadline_s, inspect.getsource(condition)
        time.sleep(0.05)


def write(address):
    """Fill a store. Return its features, its open leases, and requests that it remembers."""
    has, leases = features(), []
    with SyncClient(address) as client:
        settings = TopicSettings(RetryPolicy(9), HOUR, 1000, 2 * HOUR, journal=True)
        for topic, shards in TOPICS.items():
            client.create_topic(topic, shards=shards, settings=settings if shards > 1 else None)
            leases += write_states(client, topic, has)
        for topic in ("paused", "deleted"):
            write_scheduled(address, topic)
        client.pause_topic("paused")
        client.delete_topic("deleted")
        leases += write_features(client, has)
        requests = write_requests(client, address)
    held = [(each.topic, each.id, each.token.hex()) for each in leases]
    return {"features": has, "leases": held, "requests": requests}


def write_scheduled(address, topic):
    with SyncClient(address) as client:
        for each in samples("scheduled", features()):
            client.enqueue(topic, **each, delay=HOUR)


def write_states(client, topic, has):
    """Leave tasks of each kind in each state, and return the leases."""

    def add(label, **more):
        return [client.enqueue(topic, **each, **more).id for each in samples(label, has)]

    def leased(label):
        return take(client, topic, len(add(label)))

    add("purged", delay=HOUR)
    client.purge_topic(topic)
    client.cancel_batch(topic, add("cancelled", delay=HOUR))
    client.ack_batch(leased("succeeded"))
    client.nack_batch(leased("dead"), error="fatal ü", dead_letter=True)
    client.nack_batch(leased("retried"), error="later", delay=HOUR)
    leases = leased("leased")
    add("scheduled", delay=HOUR)
    ready_count = len(add("ready"))
    until(lambda: client.stats(topic).counts.ready == ready_count)
    return leases


def write_features(client, has):
    """Fill the topic "features", and return its leases."""
    topic, leases = "features", []
    options = {"key": KEYS[0], "expire_after": DAY} if "key" in has else {}
    settings = {"dead_retention": 7 * DAY} if "key" in has else {}
    client.create_topic(topic, settings=TopicSettings(**settings))

    def leased(task_id, **more):
        client.enqueue(topic, task_id.encode(), task_id=task_id, **more)
        return take(client, topic, 1)[0]

    if "snooze" in has:
        reason = {"reason": "quota ü"} if "key" in has else {}
        client.snooze(leased("snoozed", **options), HOUR, **reason)
        client.run_again(leased("again", **options), delay=HOUR)
    if "key" in has:
        client.enqueue(topic, task_id="expired", expire_after=timedelta(milliseconds=1))
        until(lambda: client.get_task(topic, "expired").state is TaskState.DEAD)
    if "DEBOUNCE_OR_FOLLOW" in has:
        leases.append(leased("followed"))
        follow = OnConflict.DEBOUNCE_OR_FOLLOW
        client.enqueue(topic, b"successor", task_id="followed", delay=HOUR, on_conflict=follow)
    if "result" in has:
        client.ack(leased("with result"), result=RESULT)
    if "key_limit" in has:
        client.enqueue(topic, task_id=uuid_of("limit"), delay=HOUR, key=KEYS[1], key_limit=2)
        leases.append(leased("holds the key", key="full", key_limit=1))
        client.enqueue(topic, task_id="waits for the key", key="full", key_limit=1)
        until(lambda: client.get_task(topic, "waits for the key").state is TaskState.READY)
    return leases


def write_requests(client, address):
    """Send requests with ids, and return each with the response to its retry."""
    topic, sent = "requests", []
    not_after = (datetime.now(UTC) + timedelta(minutes=9)).isoformat()

    def send(method, **request):
        request |= {"request_id": f"request {len(sent)}", "not_after": not_after}
        call(address, method, request)
        sent.append((method, request))

    for task_id in (uuid_of("requested"), "requested"):
        client.enqueue(topic, task_id=task_id, delay=HOUR)
        send("Reschedule", topic=topic, id=task_id, delay="7200s")
        task = {"id": task_id, "payload": "bmV3", "delay": "3600s"}
        send("Enqueue", topic=topic, task=task, on_conflict="ON_CONFLICT_REPLACE_IF_SCHEDULED")
        send("Cancel", topic=topic, id=task_id)
        # A retry that is not recognized would change this task.
        client.enqueue(topic, task_id=task_id, on_conflict=OnConflict.REPLACE_IF_FINISHED)
        send("Retrieve", topics=[topic], max_tasks=1, lease_duration="3600s", wait="30s")
    return [(method, request, call(address, method, request)) for method, request in sent]


def call(address, method, request):
    """Send a request without the client, which chooses the request ids itself."""
    with grpc.insecure_channel(address) as channel:
        send = getattr(queue_grpc.DelayQueueServiceStub(channel), method)
        return plain(send(ParseDict(request, getattr(pb, f"{method}Request")()), timeout=60))


def read(address, *, journal=True):
    """Return everything that a server shows of its store."""
    found = {}
    with SyncClient(address) as client:
        for topic in client.list_topics():
            name = topic.name
            found[f"topic {name}"] = plain(topic)
            found[f"counts {name}"] = plain(client.stats(name).counts)
            for task in (task for each in TaskState for task in client.list_tasks(name, each)):
                found[f"task {name} {task.id}"] = plain(client.get_task(name, task.id))
                if journal and topic.settings.journal and hasattr(client, "transitions_page"):
                    page = client.transitions_page(name, task.id)
                    found[f"journal {name} {task.id}"] = plain(page.items)
    return found


def plain(value):
    """Return a value of the client or a message as JSON, without what differs between reads."""
    if hasattr(value, "DESCRIPTOR"):
        value = MessageToDict(value, preserving_proto_field_name=True)
    if dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if hasattr(value, "items"):
        changing = {"receipt", "age", "lease_remaining"}
        return {name: plain(each) for name, each in value.items() if name not in changing}
    if isinstance(value, list | tuple):
        return [plain(each) for each in value]
    if isinstance(value, bytes):
        return hashlib.sha256(value).hexdigest()[:16]
    if isinstance(value, enum.Enum):
        return value.name
    return value if isinstance(value, bool | int | float | str | None) else str(value)
