"""os.pidfd_open, which macOS and portable builds of Python such as conda-forge's lack."""

import contextlib
import ctypes
import os
import select
import sys

SYS_PIDFD_OPEN = 434


def pidfd_open(pid):
    """Return a descriptor that becomes readable when the process has ended.

    Raises:
        ProcessLookupError: there is no such process.
    """
    if sys.platform != "linux":
        with contextlib.closing(select.kqueue()) as queue:
            ended = select.kevent(pid, select.KQ_FILTER_PROC, select.KQ_EV_ADD, select.KQ_NOTE_EXIT)
            queue.control([ended], 0)
            return os.dup(queue.fileno())
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
