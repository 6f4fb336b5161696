"""A child of ``ddq work``: python -m ddq.cli.work_process work NUMBER FD.

Standard input has its Assignment as JSON, and FD is its connection to the parent.
A parent that outlives an upgrade or a rollback starts its children by this module's name.
"""

from __future__ import annotations

import faulthandler
import json
import os
import socket
import sys

from ddq import cli
from ddq.processes.work.child import Assignment, ParentLink, dump_signal


def main() -> int:
    """Run the parent's command line as one worker, and return its exit status."""
    _, number, descriptor = sys.argv[1:]
    faulthandler.register(dump_signal(), file=2)
    with open(0, "rb", closefd=False) as pipe:
        assignment = Assignment(**json.load(pipe))
    if assignment.stdin_fd is not None:
        os.dup2(assignment.stdin_fd, 0)
        os.close(assignment.stdin_fd)
    sys.argv[1:] = assignment.arguments
    # A parent of 0.10 adds -- even without a command.
    if sys.argv[-1] == "--" and sys.argv.count("--") == 1:
        sys.argv.pop()
    connection = socket.socket(fileno=int(descriptor))
    connection.set_inheritable(False)
    parent = ParentLink(connection, int(number), assignment)
    status = cli.main(parent=parent)
    parent.exiting(status)
    return status


if __name__ == "__main__":
    sys.exit(main())
