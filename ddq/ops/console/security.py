"""Protects the browser of an operator: headers, and no requests that other sites cause."""

from __future__ import annotations

from urllib.parse import SplitResult, urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ddq.access.exposure import is_loopback

HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "X-Content-Type-Options": "nosniff",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    # Not no-referrer: with that a browser sends "Origin: null" with the console's own forms.
    "Referrer-Policy": "same-origin",
}
_SAFE = {"GET", "HEAD"}


def _location(text: str) -> SplitResult:
    """The parts of an address; all empty if it has none."""
    try:
        return urlsplit(text)
    except ValueError:
        return urlsplit("")


class Shield:
    """Goes before the application.

    Args:
        local: whether only this machine reaches the console. Its name in a request then has to be
            one of the loopback: otherwise a site whose name is pointed to 127.0.0.1 could read the
            pages.
    """

    def __init__(self, app: ASGIApp, *, local: bool) -> None:
        self._app = app
        self._local = local

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """See ASGI."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def send_protected(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                for name, value in HEADERS.items():
                    headers[name] = value
                headers.setdefault("Cache-Control", "no-store")
            await send(message)

        refusal = self._refusal(scope["method"], Headers(scope=scope))
        app = self._app if refusal is None else PlainTextResponse(f"{refusal}\n", 403)
        await app(scope, receive, send_protected)

    def _refusal(self, method: str, headers: Headers) -> str | None:
        """Why a request is refused; None: it is not."""
        host = headers.get("host", "")
        if self._local and not is_loopback(_location(f"//{host}").hostname or ""):
            return (
                "This console accepts only local requests: open it as localhost. If a proxy "
                "protects it, start it with --insecure."
            )
        if method in _SAFE:
            return None
        # Every browser says where a change comes from: in Sec-Fetch-Site where the page is secure
        # or local, and in Origin always.
        site, origin = headers.get("sec-fetch-site"), headers.get("origin", "")
        if site == "same-origin" or (site is None and host and _location(origin).netloc == host):
            return None
        return (
            "This request came from another site and was rejected; nothing was done. Open the "
            "console directly and try again."
        )
