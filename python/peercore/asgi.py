"""ASGI applications that serve a few routes themselves, mainly `POST /message`, which v1.2 peers call.

peercore has to serve some HTTP routes without depending on a web framework. These base classes work either as
middleware around the user's application, or as an application of their own.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

from peercore import _core

PATH = "/message"
DEFAULT_MAX_BODY_BYTES = 16 * 2**20

Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]


class Application(ABC):
    """The base of ASGI applications that serve some HTTP requests and pass on the rest.

    A subclass selects its requests in `serves`, and responds to them in `serve`.

    Parameters
    ----------
    app
        The ASGI application that gets all other requests. With None, other HTTP requests get status 404.
    """

    def __init__(self, app: Any = None) -> None:
        self._app = app

    @abstractmethod
    def serves(self, method: str, path: str) -> bool:
        """Return whether this application serves the request. `path` does not include the prefix of a mount."""

    @abstractmethod
    async def serve(self, scope: MutableMapping[str, Any], receive: Receive, send: Send) -> None:
        """Respond to a request that `serves` has selected."""

    async def __call__(self, scope: MutableMapping[str, Any], receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and self.serves(scope["method"], _path(scope)):
            await self.serve(scope, receive, send)
        elif self._app is not None:
            await self._app(scope, receive, send)
        elif scope["type"] == "lifespan":
            await _serve_lifespan(receive, send)
        elif scope["type"] == "http":
            await self._answer(send, 404, {"detail": "Not Found"})
        else:
            raise RuntimeError(f"{type(self).__name__} does not serve {scope['type']}")

    async def _answer(self, send: Send, status: int, value: Any, content_type: str = "") -> None:
        """Send a whole response. `value` is sent as JSON; with a content type it is the body's bytes."""
        body = value if content_type else _core.json_body(value)
        kind = (content_type or "application/json").encode()
        headers = [(b"content-type", kind), (b"content-length", b"%d" % len(body))]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})


class MessageApplication(Application):
    """The base of ASGI applications that serve ``POST /message``. A subclass handles each message in `take`.

    Parameters
    ----------
    app
        The ASGI application that gets all other requests, and the messages that `take` declines.
    max_body_bytes
        A request with a larger body gets status 413.
    """

    def __init__(self, app: Any = None, max_body_bytes: int = DEFAULT_MAX_BODY_BYTES) -> None:
        super().__init__(app)
        self._max_body_bytes = max_body_bytes

    @abstractmethod
    async def take(self, data: Any) -> tuple[int, Any] | None:
        """Handle a message, which is the decoded JSON body of a request.

        Return the status and the JSON value of the response, or None to decline the message. A declined message goes to
        `app`. If there is no `app`, it gets status 400.
        """

    def serves(self, method: str, path: str) -> bool:
        """Return whether the request is ``POST /message``."""
        return method == "POST" and path == PATH

    async def serve(self, scope: MutableMapping[str, Any], receive: Receive, send: Send) -> None:
        """Read the request's body and pass its JSON value to `take`. A body that is not JSON gets status 400."""
        body = await self._read(receive, send)
        if body is None:
            return
        try:
            data = _core.read_json_body(body)
        except ValueError, RecursionError:
            await self._answer(send, 400, {"detail": "Not JSON"})
            return
        taken = await self.take(data)
        if taken is not None:
            await self._answer(send, *taken)
        elif self._app is not None:
            await self._app(scope, _replaying(body, receive), send)
        else:
            await self._answer(send, 400, {"detail": "Not a message for this application"})

    async def _read(self, receive: Receive, send: Send) -> bytes | None:
        """Return the whole body; None after sending a 413, or if the client disconnected."""
        parts = []
        size = 0
        while True:
            event = await receive()
            if event["type"] == "http.disconnect":
                return None
            parts.append(event.get("body", b""))
            size += len(parts[-1])
            if size > self._max_body_bytes:
                await self._answer(send, 413, {"detail": "Message too large"})
                return None
            if not event.get("more_body"):
                return parts[0] if len(parts) == 1 else b"".join(parts)


def _path(scope: MutableMapping[str, Any]) -> str:
    """Return the path below the one that the application is mounted at."""
    path: str = scope["path"]
    below = path.removeprefix(scope.get("root_path", "").rstrip("/"))
    return below if below.startswith("/") else path


def _replaying(body: bytes, receive: Receive) -> Receive:
    """Return a `receive` that first yields the body that we have consumed, so that the wrapped app can read it too."""
    events: list[MutableMapping[str, Any]] = [{"type": "http.request", "body": body, "more_body": False}]

    async def replay() -> MutableMapping[str, Any]:
        return events.pop() if events else await receive()

    return replay


async def _serve_lifespan(receive: Receive, send: Send) -> None:
    """Acknowledge the server's startup and shutdown events. There is nothing to set up."""
    while (await receive())["type"] != "lifespan.shutdown":
        await send({"type": "lifespan.startup.complete"})
    await send({"type": "lifespan.shutdown.complete"})
