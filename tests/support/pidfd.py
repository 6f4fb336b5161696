"""os.pidfd_open, which portable builds of Python such as conda-forge's lack."""

import ctypes
import os

SYS_PIDFD_OPEN = 434


def pidfd_open(pid):
    """Return a descriptor that becomes readable when the process has ended."""
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
