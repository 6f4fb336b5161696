"""Lets SIGTERM end a command that is still starting as process 1 of a container.

The kernel drops a signal to process 1 unless the process has a handler for it. The command would
finish its imports and then run until it is killed. So this module imports almost nothing.
"""

import os
import signal

_SIGNAL_STATUS = 128


def exit_on_sigterm() -> None:
    """In process 1, make SIGTERM exit at once, until the command installs its own handler."""
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(_SIGNAL_STATUS + number))
