"""Every RPC of every service without a token, with the wrong scope and with the right one.

The list comes from the service descriptors: an RPC that has no row in ddq/access/rules.py fails
here, and so does one whose row does not protect it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest
from google.protobuf.message_factory import GetMessageClass
from google.rpc import code_pb2, error_details_pb2, status_pb2
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2
from grpc_status import rpc_status

from ddq.access import RULES, rule_of
from ddq.access.rules import Topics
from ddq.access.scopes import Action
from ddq.client.rpc import methods
from ddq.config import Settings
from ddq.v1 import delay_queue_admin_service_pb2, delay_queue_service_pb2
from tests.support.access import AccessFile, bearer
from tests.support.rpc import Carried
from tests.support.server import RunningServer, serving
from tests.support.store import StoreServer

TOPIC = "orders"
METHODS = {
    f"{service.full_name}/{method.name}": method
    for file in (
        delay_queue_service_pb2.DESCRIPTOR,
        delay_queue_admin_service_pb2.DESCRIPTOR,
        health_pb2.DESCRIPTOR,
        reflection_pb2.DESCRIPTOR,
    )
    for service in file.services_by_name.values()
    for method in service.methods
}
PROTECTED = [name for name in METHODS if name in RULES and not RULES[name].public]
SCOPED = [name for name in PROTECTED if RULES[name].action is not None]
UNSUPPORTED = {"grpc.health.v1.Health/List"}
"""RPCs that the library behind a service does not have; they are UNIMPLEMENTED for everyone."""
REFUSED = {grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED}


def test_every_rpc_has_a_rule_and_every_rule_an_rpc() -> None:
    assert set(RULES) == set(METHODS)


def test_an_rpc_without_a_rule_keeps_a_server_from_starting() -> None:
    with pytest.raises(LookupError, match="say there which scope it needs"):
        rule_of("ddq.v1.DelayQueueService/Frobnicate")


def test_only_health_is_public() -> None:
    public = {name for name, rule in RULES.items() if rule.public}
    assert public == {name for name in METHODS if name.startswith("grpc.health.v1.Health/")}


def test_reads_need_read_and_changes_by_operators_need_admin() -> None:
    """The client knows which RPCs have an effect, for another purpose."""
    mutates = {
        each.name: each.mutates for each in vars(methods).values() if isinstance(each, methods.Rpc)
    }
    mutates["ReportWorker"] = True  # It is never retried, so the client has no rule for it.
    for name in METHODS:
        service, _, rpc = name.partition("/")
        if not service.startswith("ddq.v1."):
            continue
        single = rpc.removeprefix("Batch").removeprefix("Stream")
        action = RULES[name].action
        if rpc == "StreamCalls":
            assert action is None, "each call that it carries has a rule of its own"
            continue
        assert (action is Action.READ) == (not mutates[single]), name
        if service.endswith("AdminService"):
            assert action in {Action.READ, Action.ADMIN}, name


@dataclass
class Scene:
    server: RunningServer
    access: AccessFile


@pytest.fixture(scope="module")
def access(tmp_path_factory: pytest.TempPathFactory) -> AccessFile:
    return AccessFile(tmp_path_factory.mktemp("access"))


@pytest.fixture(scope="module")
def tokens(access: AccessFile) -> dict[str, str]:
    """For each action: with it on the topic, with all others, with it on other topics."""
    found = {"nothing": access.token(), "everything": access.token("*:all")}
    for action in Action:
        others = ",".join(other for other in Action if other is not action)
        found[f"right {action}"] = access.token(f"{TOPIC}:{action}")
        found[f"everywhere {action}"] = access.token(f"*:{action}")
        found[f"others {action}"] = access.token(f"*:{others}")
        found[f"elsewhere {action}"] = access.token(f"{TOPIC}2:{action}", f"x{TOPIC}:{action}")
    return found


@pytest.fixture
async def scene(
    store_server: StoreServer, access: AccessFile, tokens: dict[str, str]
) -> AsyncIterator[Scene]:
    assert tokens
    async with serving(store_server, access.settings(), scheduler=False) as server:
        yield Scene(server, access)


def request_of(name: str) -> Any:
    """A request that names the topic; else it is empty."""
    # The runtime's descriptors have another type than the published one.
    request: Any = GetMessageClass(METHODS[name].input_type)()  # type: ignore[arg-type]
    where = RULES[name].topics
    if where is Topics.TOPIC:
        request.topic = TOPIC
    elif where is Topics.NAME:
        request.name = TOPIC
    elif where is Topics.TOPICS:
        request.topics.append(TOPIC)
    elif where is Topics.SUBSCRIBED:
        request.subscribe.topics.append(TOPIC)
    return request


async def call(
    server: RunningServer, name: str, token: str | None, data: bytes | None = None
) -> tuple[grpc.StatusCode, grpc.RpcError | None]:
    """How a call ends that sends one request; its reply is not looked at."""
    request = request_of(name).SerializeToString() if data is None else data
    metadata = bearer(token) if token is not None else None

    # Not grpc.aio, which reports INTERNAL when a write races with the server's rejection.
    def send() -> None:
        with grpc.insecure_channel(server.address) as channel:
            begin = channel.stream_stream(f"/{name}")
            replies = begin(iter([request]), metadata=metadata, timeout=20)
            next(replies, None)
            replies.cancel()

    try:
        await asyncio.to_thread(send)
    except grpc.RpcError as error:
        return error.code(), error
    return grpc.StatusCode.OK, None


def info_of(error: grpc.RpcError | None) -> error_details_pb2.ErrorInfo:
    assert error is not None
    status = rpc_status.from_call(error)  # type: ignore[arg-type]
    assert status is not None
    info = error_details_pb2.ErrorInfo()
    assert status.details[0].Unpack(info)
    return info


@pytest.mark.parametrize("name", PROTECTED)
async def test_without_a_token_nothing_is_served(scene: Scene, name: str) -> None:
    for token in (None, "ddq_nope_nope", "nope"):
        code, error = await call(scene.server, name, token)
        assert code is grpc.StatusCode.UNAUTHENTICATED
        info = info_of(error)
        assert (info.reason, info.domain) == ("UNAUTHENTICATED", "ddq.v1")
    code, _ = await call(scene.server, name, None, data=b"\xff\xff malformed")
    assert code is grpc.StatusCode.UNAUTHENTICATED


def wrong_tokens(name: str) -> Iterator[str]:
    action = RULES[name].action
    yield from ("nothing", f"others {action}")
    if RULES[name].topics is not Topics.ALLOWED:
        yield f"elsewhere {action}"
    if RULES[name].topics is Topics.EVERY:
        # One topic is not every topic.
        yield f"right {action}"


@pytest.mark.parametrize("name", SCOPED)
async def test_with_the_wrong_scope_it_is_denied(
    scene: Scene, tokens: dict[str, str], name: str
) -> None:
    for wrong in wrong_tokens(name):
        code, error = await call(scene.server, name, tokens[wrong])
        assert code is grpc.StatusCode.PERMISSION_DENIED, wrong
        info = info_of(error)
        assert (info.reason, info.domain) == ("PERMISSION_DENIED", "ddq.v1")
        topic = "*" if RULES[name].topics in {Topics.EVERY, Topics.ALLOWED} else TOPIC
        assert info.metadata["needs"] == f"{topic}:{RULES[name].action}"
        assert error is not None
        assert "ddq token create" in (error.details() or "")


@pytest.mark.parametrize("name", METHODS)
async def test_with_the_right_scope_it_reaches_its_handler(
    scene: Scene, tokens: dict[str, str], name: str
) -> None:
    rule = RULES[name]
    if rule.public:
        fitting: tuple[str | None, ...] = (None,)
    elif rule.action is None:
        fitting = (tokens["nothing"],)
    else:
        narrow = [] if rule.topics is Topics.EVERY else [tokens[f"right {rule.action}"]]
        fitting = (*narrow, tokens[f"everywhere {rule.action}"], tokens["everything"])
    for token in fitting:
        code, error = await call(scene.server, name, token)
        assert code not in REFUSED, error
        assert (code is grpc.StatusCode.UNIMPLEMENTED) == (name in UNSUPPORTED), error


def is_carried(name: str) -> bool:
    method = METHODS[name]
    is_stream = method.client_streaming or method.server_streaming
    return name.startswith("ddq.v1.DelayQueueService/") and not is_stream and "Retrieve" not in name


async def carried(scene: Scene, name: str, token: str) -> status_pb2.Status:
    """How a call ends that a stream carries."""
    stream = Carried(scene.server.queue, metadata=bearer(token))
    response = await stream.ask(name.rpartition("/")[2], request_of(name))
    assert await stream.close() is grpc.StatusCode.OK
    status: status_pb2.Status = response.status
    return status


@pytest.mark.parametrize("name", [name for name in SCOPED if is_carried(name)])
async def test_a_stream_carries_only_what_its_caller_may_call(
    scene: Scene, tokens: dict[str, str], name: str
) -> None:
    """A token that opens the stream opens nothing else."""
    for wrong in wrong_tokens(name):
        status = await carried(scene, name, tokens[wrong])
        assert status.code == code_pb2.PERMISSION_DENIED, wrong
    status = await carried(scene, name, tokens[f"right {RULES[name].action}"])
    assert status.code not in {code_pb2.PERMISSION_DENIED, code_pb2.UNAUTHENTICATED}, status


async def test_several_topics_need_a_scope_for_each(scene: Scene, tokens: dict[str, str]) -> None:
    request = delay_queue_service_pb2.RetrieveRequest(topics=[TOPIC, "other"])
    token = bearer(tokens[f"right {Action.CONSUME}"])
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await scene.server.queue.Retrieve(request, metadata=token)
    assert caught.value.code() is grpc.StatusCode.PERMISSION_DENIED
    assert info_of(caught.value).metadata["needs"] == "other:consume"


@pytest.mark.parametrize(
    ("setting", "service"),
    [
        ("admin_api", "ddq.v1.DelayQueueAdminService/"),
        ("reflection", "grpc.reflection.v1alpha.ServerReflection/"),
        ("health_api", "grpc.health.v1.Health/"),
    ],
)
async def test_services_can_be_switched_off(
    store_server: StoreServer, tmp_path: Path, setting: str, service: str
) -> None:
    own = AccessFile(tmp_path)
    everything = own.token("*:all")
    settings = Settings(drain_ms=1, **{setting: False})  # type: ignore[arg-type]
    async with serving(store_server, own.settings(settings), scheduler=False) as server:
        for name in METHODS:
            code, _ = await call(server, name, everything)
            off = name.startswith(service) or name in UNSUPPORTED
            assert (code is grpc.StatusCode.UNIMPLEMENTED) == off, name
