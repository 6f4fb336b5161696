"""Notices that ``broker_transport`` gives ddq the URL of another broker."""

import os
from typing import Any

from celery import current_app
from kombu.transport import TRANSPORT_ALIASES
from kombu.utils.url import parse_url

from ddq.celery.settings import DEFAULT_PORT, warn_once

_DEFAULT_HOSTS = {None, "localhost", "127.0.0.1", "::1"}


def check(connection: Any) -> None:
    """Raise ValueError if another broker's URL leads to ddq's default address.

    With a host or a port of its own, such a URL may be meant for ddq, and gets only a warning.
    """
    if not (scheme := _foreign_scheme(connection)):
        return
    problem = f"the broker's URL begins with {scheme}://, but broker_transport selects ddq"
    advice = f"remove broker_transport to use {scheme}, or begin the URL with ddq://"
    if connection.hostname in _DEFAULT_HOSTS and not connection.port:
        raise ValueError(f"{problem}, which would use localhost:{DEFAULT_PORT}; {advice}")
    warn_once(f"{problem}; {advice}")


def _foreign_scheme(connection: Any) -> str | None:
    """Return the scheme of the connection's URL if it belongs to another transport."""
    for url in _configured_urls(connection):
        scheme = url.partition("://")[0] if "://" in url else ""
        if scheme == "ddq" or scheme not in TRANSPORT_ALIASES:
            continue
        parts = parse_url(url)
        if parts["hostname"] == connection.hostname and all(
            parts[name] in {None, getattr(connection, name)} for name in ("port", "virtual_host")
        ):
            return scheme
    return None


def _configured_urls(connection: Any) -> list[str]:
    """Return the URLs that the connection may come from. Kombu itself discards the scheme."""
    if connection.alt:
        return [connection.alt[0]]
    if current_app.configured and current_app.conf.broker_transport == connection.transport_cls:
        urls = [current_app.conf.broker_read_url, current_app.conf.broker_write_url]
    elif connection.transport_cls != "ddq":
        # `celery -b` sets this for all applications, also those that are current in no thread.
        urls = [os.environ.get("CELERY_BROKER_URL")]
    else:
        urls = []
    return [url for url in urls if isinstance(url, str)]
