"""A child of ``ddq work --processes``: python -m ddq.cli.work_process work NUMBER FD.

Standard input has its Assignment as JSON, and FD is its connection to the parent.
A parent that outlives an upgrade or a rollback starts its children by this module's name.
"""

from __future__ import annotations

import json
import os
import socket
import sys

from ddq import cli
from ddq.cli.work.child import Assignment, ParentLink


def main() -> int:
    """Run the parent's command line as one worker, and return its exit status."""
    _, number, descriptor = sys.argv[1:]
    assignment = Assignment(**json.load(sys.stdin))
    os.environ["DDQ_WORKER_PROCESS"] = number
    sys.argv[1:] = assignment.arguments
    connection = socket.socket(fileno=int(descriptor))
    connection.set_inheritable(False)
    parent = ParentLink(connection, int(number), assignment)
    status = cli.main(parent=parent)
    parent.exiting(status)
    return status


if __name__ == "__main__":
    sys.exit(main())
