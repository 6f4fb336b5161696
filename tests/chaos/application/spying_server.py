"""Runs ddq, and appends the RPCs and task options that reach it to the file `seen`."""

import sys
from pathlib import Path

from ddq.cli import main
from ddq.client import OnConflict
from ddq.server.transport.dispatch import Multiplexer
from ddq.server.transport.handler import STREAM_CALLS, RpcHandler

RUN, SERVE = RpcHandler.handle, Multiplexer.serve


def note(kind, *names):
    with Path("seen").open("a") as file:
        file.write("".join(f"{kind}: {name}\n" for name in names))


async def run(handler, request, *arguments, **options):
    note("RPCs", handler._name)
    if handler._name in {"Enqueue", "BatchEnqueue"}:
        for item in request.items if handler._name == "BatchEnqueue" else [request]:
            fields = [*item.ListFields(), *item.task.ListFields()]
            note("task options", *(field.name for field, _ in fields))
            note("values of on_conflict", OnConflict(item.on_conflict or OnConflict.FAIL).name)
    return await RUN(handler, request, *arguments, **options)


async def serve(multiplexer, *arguments):
    note("RPCs", STREAM_CALLS)
    await SERVE(multiplexer, *arguments)


if __name__ == "__main__":
    RpcHandler.handle, Multiplexer.serve = run, serve
    sys.exit(main(sys.argv[1:]))
