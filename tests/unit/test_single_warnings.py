"""Warnings that a process logs once, whichever threads cause them."""

import logging
import threading

import pytest

from ddq.app import waiting
from ddq.celery import settings


@pytest.mark.parametrize(
    ("logger", "warn"),
    [
        ("ddq.app.waiting", lambda name: waiting._warn_of_shared_slots("web", name)),
        ("ddq.celery", settings.warn_once),
    ],
)
def test_a_thread_does_not_repeat_a_warning_that_is_being_logged(logger, warn, caplog):
    second = threading.Thread(target=warn, args=["contested"])

    def interleave(record):
        if second.ident is None:
            second.start()
            second.join()
        return True

    logging.getLogger(logger).addFilter(interleave)
    try:
        warn("contested")
    finally:
        logging.getLogger(logger).removeFilter(interleave)
    warn("another")
    assert ["contested" in message for message in caplog.messages] == [True, False]
