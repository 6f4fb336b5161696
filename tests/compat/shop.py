"""An application that enqueues, cancels and runs tasks, and notes each confirmation in a file."""

import contextlib
import itertools
import time
from datetime import timedelta
from pathlib import Path

import ddq
from ddq.app import App
from ddq.errors import NotConnected, OutcomeUnknown, RequestExpired, Unavailable

SOON = timedelta(milliseconds=500)

app = App("shop")


def note(event, word):
    with Path(f"{event}.txt").open("a") as file:
        file.write(f"{word}\n")


@app.task(name="remind")
def remind(task_id: str) -> None:
    note("ran", task_id)


def enqueue(task_id, delay):
    return remind.options(task_id=task_id, delay=delay).enqueue(task_id).id


note("libraries", ddq.__file__)
if __name__ == "__main__":
    for n in itertools.count():
        with contextlib.suppress(NotConnected, OutcomeUnknown, RequestExpired, Unavailable):
            note("kept", enqueue(f"kept{n}", timedelta(days=1)))
            if remind.cancel(enqueue(f"cancelled{n}", SOON)):
                note("cancelled", f"cancelled{n}")
            note("due", enqueue(f"due{n}", SOON))
        time.sleep(0.1)
