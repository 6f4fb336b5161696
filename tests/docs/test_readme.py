"""The examples of the README and the API page run as they stand, and print what is shown."""

from __future__ import annotations

import asyncio
import inspect
import json
import os
import re
import shlex
import subprocess
import sys
from datetime import timedelta
from typing import Any

import pytest
from google.protobuf import descriptor_pool, json_format, message_factory
from google.protobuf.message import Message

from ddq.client import Client
from ddq.v1.task_pb2 import TaskState
from ddq.worker import Worker
from tests.support.server import RunningServer
from tools.repo import ROOT

README = (ROOT / "README.md").read_text()
ADDRESS = "127.0.0.1:50051"
TIMEOUT_S = 60.0


def examples(kind: str, page: str = README) -> list[str]:
    """The blocks that are marked as tested, in order."""
    return re.findall(rf"<!-- tested: {kind} -->\n```\w+\n(.*?)```\n", page, flags=re.DOTALL)


def without_accidents(text: str) -> list[str]:
    """Lines without ids, times and what aligns columns."""
    text = re.sub(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "<id>", text)
    text = re.sub(r"\d{4}-\d\d-\d\d[ T][\d:.]+(Z|[+-]\d\d:\d\d)?", "<time>", text)
    text = re.sub(r"\(in [\d.]+s\)", "(in <span>)", text)
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def test_the_functions_that_a_reader_is_sent_to_exist() -> None:
    pointers = re.findall(r"\]\(([\w/]+\.py)\) \(read ([^)]+)\)", README)
    assert pointers
    for path, names in pointers:
        for name in re.findall(r"`(\w+)`", names):
            assert f"def {name}(" in (ROOT / path).read_text(), f"{path}: {name}"


def test_the_grace_time_is_the_one_that_is_documented() -> None:
    grace = inspect.signature(Worker).parameters["grace"].default
    assert grace == timedelta(seconds=30)


@pytest.mark.slow
async def test_the_example_prints_what_the_page_shows(server: RunningServer, tmp_path) -> None:
    (program,), (block,) = examples("python"), examples("shell")
    (tmp_path / "shop.py").write_text(program)
    path = os.pathsep.join([f"{sys.prefix}/bin", os.environ["PATH"]])
    said = ""
    # Twice, since an id that the first run used must not make the second one hang.
    for command in re.findall(r"^\$ (.*)", block, flags=re.MULTILINE) * 2:
        output = await asyncio.to_thread(
            subprocess.check_output,
            shlex.split(command),
            cwd=tmp_path,
            env=os.environ | {"DDQ_ADDRESS": server.address, "PYTHONUNBUFFERED": "1", "PATH": path},
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_S,
        )
        said += f"$ {command}\n{output}"
    assert said == block.replace(ADDRESS, server.address) * 2
    async with Client(server.address) as client:
        counts = (await client.stats("orders")).counts
        assert (counts.enqueued, counts.cancelled, counts.succeeded) == (4, 2, 2)


def shape(value: Any) -> Any:
    """JSON with the type in the place of what differs from run to run."""
    if isinstance(value, dict):
        return {key: shape(inner) for key, inner in value.items()}
    varies = isinstance(value, str) and re.search(r"^\d+$|^\d{4}-|=$", value)
    return "<varies>" if varies else value


async def test_the_grpcurl_line(server: RunningServer) -> None:
    """Sent as grpcurl sends it: JSON to the message that reflection names."""
    (block,) = examples("grpcurl", (ROOT / "docs/API.md").read_text())
    line, _, printed = block.partition("\n")
    words = shlex.split(line.removeprefix("$ "))
    assert words[:3] == ["grpcurl", "-plaintext", "-d"]
    assert words[4] == ADDRESS
    service, _, method = words[5].rpartition("/")
    pool = descriptor_pool.Default()
    described = pool.FindServiceByName(service).methods_by_name[method]
    request = json_format.Parse(words[3], message_factory.GetMessageClass(described.input_type)())
    reply: Message = await getattr(server.queue, method)(request)
    assert reply.result.state == TaskState.TASK_STATE_SCHEDULED  # type: ignore[attr-defined]
    seen = json_format.MessageToDict(reply, preserving_proto_field_name=True)
    assert shape(seen) == shape(json.loads(printed))
