"""Every method that reflection offers responds or rejects, without an error in the log."""

import asyncio
import logging
import random

import grpc
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpc_reflection.v1alpha import reflection_pb2 as pb

from ddq.config import Settings
from tests.support.server import serving

REFLECTION = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
FAULTS = {grpc.StatusCode.UNKNOWN, grpc.StatusCode.INTERNAL, grpc.StatusCode.DEADLINE_EXCEEDED}
NAMES = ("", ".", "a\0b", "ü", "x" * 5_000, "ddq.v1", "ddq.v1.Task", "ddq.v1.Task.id.", "a.proto")


def ask(channel, **fields):
    request = pb.ServerReflectionRequest(**fields).SerializeToString()
    (reply,) = channel.stream_stream(REFLECTION)(iter([request]), timeout=30)
    return pb.ServerReflectionResponse.FromString(reply)


def offered(channel):
    for service in ask(channel, list_services="").list_services_response.service:
        reply = ask(channel, file_containing_symbol=service.name).file_descriptor_response
        for file in map(FileDescriptorProto.FromString, reply.file_descriptor_proto):
            for each in file.service:
                if f"{file.package}.{each.name}" == service.name:
                    yield from (f"/{service.name}/{method.name}" for method in each.method)


def status(channel, path, requests):
    replies = channel.stream_stream(path)(iter(requests), timeout=30)
    try:
        next(replies, None)
    except grpc.RpcError as error:
        return error.code()
    replies.cancel()
    return grpc.StatusCode.OK


def call_all(address):
    rng = random.Random(1)
    with grpc.insecure_channel(address) as channel:
        for name in NAMES:
            for field in ("file_by_filename", "file_containing_symbol"):
                ask(channel, **{field: name})
            ask(channel, all_extension_numbers_of_type=name)
            for number in (-1, 0, 2**31 - 1):
                extension = {"containing_type": name, "extension_number": number}
                ask(channel, file_containing_extension=extension)
        inputs = ([], [b""], [b"\n\x01?"], [b"\xff\xff"], [rng.randbytes(20)])
        return {path: {status(channel, path, each) for each in inputs} for path in offered(channel)}


async def test_no_offered_method_fails_in_the_server(store_server, caplog):
    async with serving(store_server, Settings(drain_ms=1, reflection=True)) as server:
        codes = await asyncio.to_thread(call_all, server.address)
    assert {"/grpc.health.v1.Health/Watch", "/ddq.v1.DelayQueueService/Enqueue"} < set(codes)
    assert {path for path in codes if codes[path] & FAULTS} == set()
    assert [
        each for each in caplog.records if each.exc_info or each.levelno > logging.WARNING
    ] == []
    unimplemented = {path for path in codes if grpc.StatusCode.UNIMPLEMENTED in codes[path]}
    assert unimplemented == {"/grpc.health.v1.Health/List"} & set(codes)
