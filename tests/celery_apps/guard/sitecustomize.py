"""Keeps an application's Python processes from reaching anything but the servers of its test.

Python imports this module at its start, because the folder is on PYTHONPATH. It loads neither ddq
nor Celery.
"""

import os
import sys
from pathlib import Path

FOLDER, PORTS = os.environ["SITE_FOLDER"], os.environ["SITE_PORTS"].split()


def check(event, arguments):
    if event in {"socket.connect", "socket.sendto"}:
        address = arguments[1]
    elif event == "socket.getaddrinfo":
        address = arguments[:2]
    else:
        return
    if address == "/dev/log":
        raise PermissionError("the tests have no syslog")  # Weblate then logs to the console
    if isinstance(address, tuple) and (address[0] != "127.0.0.1" or str(address[1]) not in PORTS):
        with Path(FOLDER, "refused").open("a") as file:
            print(address, file=file)
        raise PermissionError(f"{address} is not a server of this test")


sys.addaudithook(check)
