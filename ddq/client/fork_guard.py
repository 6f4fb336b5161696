"""Rejects clients in a fork of a process that already had one.

A fork does not copy gRPC's threads. With grpcio 1.85, even a new client in the child gets no
connection, and the child crashes if the parent's client was closed before the fork.
"""

from __future__ import annotations

import os
import sys

REMEDY = (
    "create the first client after the fork, in each child process (with gunicorn in post_fork, "
    "with Celery in worker_process_init), or start processes with multiprocessing's 'spawn'"
)

_first: int | None = None
"""The process that made the first client; a fork copies it."""


class WrongProcessError(RuntimeError):
    """A client was used or created in a forked process whose parent already had a client.

    gRPC does not work in such a process, so nothing was sent. Create the first client after the
    fork.
    """


def claim_process() -> int:
    """Check that this process may create a client, and return its id.

    Raises:
        WrongProcessError: this is a fork of a process that had made a client.
        RuntimeError: threads are patched by gevent or eventlet.
    """
    global _first
    _check_threads()
    here = os.getpid()
    if _first is None:
        _first = here
    elif _first != here:
        raise WrongProcessError(
            f"process {here} is a fork of process {_first}, which had already created a ddq "
            f"client, and gRPC does not work in such a fork: {REMEDY}"
        )
    return here


def _check_threads() -> None:
    """Reject green threads: gRPC's polling thread would block the whole process for ever."""
    for library, module, query, patched in (
        ("gevent", "gevent.monkey", "is_module_patched", "threading"),
        # patch_all(thread=False) hangs too.
        ("gevent", "gevent.monkey", "is_module_patched", "selectors"),
        ("eventlet", "eventlet.patcher", "is_monkey_patched", "thread"),
    ):
        if module in sys.modules and getattr(sys.modules[module], query)(patched):
            raise RuntimeError(
                f"{library} has patched {patched} in this process, where a ddq client would "
                "hang: use gunicorn's gthread or sync workers, or Celery's prefork or threads pool"
            )


def wrong_process(maker: int) -> WrongProcessError:
    """Build the error for a client that is used in a fork of the process ``maker``.

    Callers compare os.getpid() each time: Windows has no fork hooks, and C servers skip them.
    """
    return WrongProcessError(
        f"this client was created in process {maker} and does not work in process {os.getpid()}, "
        f"which is a fork of it: {REMEDY}"
    )
