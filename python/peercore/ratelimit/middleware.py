"""RateLimitMiddleware: limits every HTTP request of an ASGI application.

`__call__` skips excluded paths, finds the limit, builds the bucket's key and takes a token. It then either calls the
application or responds with 429. A *rule* is the path or template under which the limit is configured. An allowed
request is recorded in the ASGI scope, so that an inner check of the same limit takes no second token.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from typing import TYPE_CHECKING, Any

from peercore.asgi import Receive, Send
from peercore.base.options import check_choice
from peercore.compat import check_compat, v1_2_defaults
from peercore.ratelimit import headers as wire
from peercore.ratelimit.clients import (
    IPV6_PREFIX,
    MAX_KEY_LENGTH,
    V1_2_IPV6_PREFIX,
    bounded_key,
    checked_prefix,
    client_host,
    client_id,
)
from peercore.ratelimit.cors import cors_middleware, is_preflight, send_readable
from peercore.ratelimit.denial_log import DenialLog, logger
from peercore.ratelimit.keys import extended_key
from peercore.ratelimit.paths import is_template, matching_template, request_paths, shape
from peercore.ratelimit.refusal import http_exception
from peercore.ratelimit.routes import all_templates, router_of, serves_files
from peercore.ratelimit.settings import flag
from peercore.ratelimit.target import COUNTED, Target

if TYPE_CHECKING:
    from starlette.requests import Request
    from starlette.responses import Response

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
ASGIApp = Callable[[Scope, Receive, Send], Awaitable[None]]
KeyFunction = Callable[["Request"], str | Awaitable[str]]

DEFAULT_EXCLUDED = ("/health", "/docs", "/openapi.json")


class RateLimitMiddleware:
    """ASGI middleware that responds with status 429 to a client that is over its limit.

    It works with any ASGI application, and needs neither Starlette nor FastAPI. With those two, add it by
    ``app.add_middleware(RateLimitMiddleware, rate_limiter=...)``. It limits only HTTP requests. WebSockets and lifespan
    events pass unchanged.

    Clients without an address share the client ``"unknown"``. The middleware does not read ``X-Forwarded-For``, which
    is the server's job. If you stack several of these middlewares, each checks the request, and the response has the
    headers of the stricter one.

    You can add it before or after Starlette's ``CORSMiddleware``. In both orders, a preflight request takes no token
    from the request that follows it, and a browser can read the 429 response.

    A subclass may override `dispatch`, as with v1.2's class. The middleware then runs through Starlette's
    ``BaseHTTPMiddleware``, which is slower and needs Starlette.

    Parameters
    ----------
    app
        The ASGI application. Its exceptions propagate, and so do those of `key_func` and of the limiter.
    rate_limiter
        A `TokenBucketRateLimiter`, or an `EndpointRateLimiter` for limits by path. If you pass the inner
        ``_rate_limiter`` of an `EndpointRateLimiter`, the limits by path apply too.
    key_func
        A synchronous or async function that takes a Starlette ``Request`` and returns the bucket's key. The function
        cannot read the request's body. If the path has a limit of its own, the path is appended to the key. The default
        key is ``<client>:<route>``; see `key_by`. A key of more than 512 characters is shortened with a digest. The log
        shows only a digest of the function's result, apart from an IP address at its start.
    exclude_paths
        The paths and templates that are never limited. You may write them with or without the root path. The default is
        ``/health``, ``/docs`` and ``/openapi.json``.
    include_headers
        Add the rate limit headers to the responses of admitted requests. A refusal always has them.
    raise_on_limit
        Raise ``HTTPException(429)`` instead of responding, as v1.2 did. Servers turn that exception into status 500.
        This option needs Starlette.
    integer_retry_after
        Round ``retry_after`` in the body of a refusal up to whole seconds. By default, the body has the limiter's
        value. The header ``Retry-After`` always has whole seconds.
    apply_endpoint_limits
        With False, the middleware ignores the limits that were set for single paths.
    key_by
        With ``"route"``, the key has the route's template, such as ``/items/{id}``. All paths without a route share the
        template ``*``, so a client gains nothing by varying paths. Files have a bucket for each path: those of
        ``StaticFiles``, and a GET or HEAD whose template ends in ``:path}`` and has no limit of its own. With
        ``"path"``, every path has its own buckets. The default is ``"route"``, unless there is a `key_func` or `compat`
        is ``"v1.2"``.
    ipv6_prefix
        IPv6 addresses that share this many leading bits count as one client. With 128, each address is a client.
    headers
        Which headers to send. ``"x-ratelimit"`` selects v1.2's ``X-RateLimit-*`` headers, ``"ratelimit"`` selects those
        of draft-ietf-httpapi-ratelimit-headers-10, and ``"both"`` selects all of them.
    problem_json
        Send refusals as ``application/problem+json``.
    compat
        ``"v1.2"`` selects v1.2's behaviour for the options that you do not pass.

    Raises
    ------
    TypeError, ValueError
        An argument has the wrong type, or is out of range.
    ImportError
        An option needs Starlette, and it is not installed.
    """

    @v1_2_defaults(
        raise_on_limit=True, integer_retry_after=True, apply_endpoint_limits=False, ipv6_prefix=V1_2_IPV6_PREFIX
    )
    def __init__(
        self,
        app: ASGIApp,
        rate_limiter: Any,
        key_func: KeyFunction | None = None,
        exclude_paths: Iterable[str] | None = None,
        include_headers: bool = True,
        *,
        raise_on_limit: bool = False,
        integer_retry_after: bool | None = None,
        apply_endpoint_limits: bool = True,
        key_by: str | None = None,
        ipv6_prefix: int = IPV6_PREFIX,
        headers: str = wire.X_RATELIMIT,
        problem_json: bool = False,
        compat: str | None = None,
    ) -> None:
        v1_2 = check_compat(compat)
        if key_func is not None and not callable(key_func):
            raise TypeError(f"key_func must be callable, got {key_func!r}")
        self.app = app
        self.rate_limiter = rate_limiter
        self.key_func = self._default_key_func if key_func is None else key_func
        self.exclude_paths = _excluded(exclude_paths, v1_2)
        self.include_headers = flag("include_headers", include_headers)
        self._raise_on_limit = flag("raise_on_limit", raise_on_limit)
        self._integer_retry_after = flag("integer_retry_after", integer_retry_after)
        self._apply_endpoint_limits = flag("apply_endpoint_limits", apply_endpoint_limits)
        if key_by is None:
            key_by = "route" if self.key_func is _DEFAULT_KEY_FUNC and not v1_2 else "path"
        self._by_route = _one_of("key_by", key_by, ("path", "route")) == "route" and not serves_files(app)
        self._ipv6_prefix = checked_prefix(ipv6_prefix)
        self._excluded_templates = list(filter(is_template, self.exclude_paths))
        self._inner = app  # `dispatch` replaces `app`
        self._router = router_of(app)
        self._family = _one_of("headers", headers, wire.FAMILIES)
        self._problem_json = flag("problem_json", problem_json)
        self._denials = DenialLog()
        self._target = Target(rate_limiter, self._apply_endpoint_limits)
        self._request_class = _request_class() if self.key_func is not _DEFAULT_KEY_FUNC else None
        if self._raise_on_limit:
            http_exception()
        _warn_of_near_misses([*self._target.paths, *self.exclude_paths.difference(DEFAULT_EXCLUDED)], self._router)

    @staticmethod
    def _default_key_func(request: Request) -> str:
        """Return v1.2's key, "<client or 'unknown'>:<path>". By route, `__call__` uses the template instead."""
        return f"{client_id(client_host(request.scope))}:{request_paths(request.scope)[0]}"

    def __repr__(self) -> str:
        by = "route" if self._by_route else "path"
        return f"<{type(self).__name__} key_by={by} excludes={sorted(self.exclude_paths)} {self.rate_limiter!r}>"

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Check one request and pass it on or refuse it; pass other scopes on."""
        if scope["type"] != "http":
            return await self.app(scope, receive, send)
        if type(self).dispatch is not _DISPATCH:
            from starlette.middleware.base import BaseHTTPMiddleware

            return await BaseHTTPMiddleware(self.app, self.dispatch)(scope, receive, send)
        paths = request_paths(scope)
        for path in paths:
            if path in self.exclude_paths or (
                self._excluded_templates and matching_template(self._excluded_templates, path)
            ):
                return await self.app(scope, receive, send)
        preflight = scope.get("method") == "OPTIONS" and is_preflight(scope)
        if preflight and cors_middleware(self._inner) is not None:  # which responds without the application
            return await self.app(scope, receive, send)
        target = self._target
        if target.limiter is not self.rate_limiter:
            target = self._target = Target(self.rate_limiter, self._apply_endpoint_limits)
        path, rule = target.locate(scope, self._router, self._by_route)
        config = target.config(rule)
        if self.key_func is _DEFAULT_KEY_FUNC:
            identity = None
            key: Any = f"{client_id(client_host(scope), self._ipv6_prefix)}:{path}"
        else:
            key = identity = await self._own_key(scope)
            if rule in target.paths:
                key = extended_key(key.removesuffix(f":{paths[0]}") if isinstance(key, str) else key, path)
            elif not target.is_default(config):  # from an overridden get_limit
                key = extended_key(key, f"{config.requests_per_minute}/{config.burst_size}")
        if preflight:  # it may reach an endpoint, so it is limited, but not at the cost of the request that follows
            key = extended_key(key, "preflight")
        if type(key) is str and len(key) > MAX_KEY_LENGTH:
            key = bounded_key(key)
        allowed, info = await target.check(scope, key, config)
        if not allowed:
            self._denials.denied(key, identity, path if rule in target.paths else None)
            return await self._refuse(key, rule, info, scope, receive, send)
        if self.include_headers:
            send = self._with_headers(info, key, rule, send)
        outer = scope.get(COUNTED, ())
        scope[COUNTED] = (*outer, (target.core, key, config, info))
        try:
            return await self.app(scope, receive, send)
        finally:
            scope[COUNTED] = outer

    async def dispatch(self, request: Request, call_next: Callable[[Request], Awaitable[Response]]) -> Response:
        """Check a request, and return either the response of ``call_next(request)`` or a refusal.

        A subclass can override this method to add its own steps before or after the check.
        """
        from starlette.responses import Response

        response: Response | None = None
        messages: list[Message] = []

        async def pass_on(scope: Scope, receive: Receive, send: Send) -> None:
            nonlocal response
            response = await call_next(request)
            await send({"type": "http.response.start", "headers": response.raw_headers})

        async def keep(message: Message) -> None:
            messages.append(message)

        inner = RateLimitMiddleware.__new__(RateLimitMiddleware)  # this one without its override, around `call_next`
        inner.__dict__ = {**self.__dict__, "app": pass_on}
        await inner(request.scope, request.receive, keep)
        start = messages[0]
        if response is None:
            response = Response(messages[1]["body"], start["status"])
        response.raw_headers = list(start["headers"])
        return response

    async def _own_key(self, scope: Scope) -> Any:
        """Return the result of the application's `key_func`, which may be async."""
        if self._request_class is None:
            self._request_class = _request_class()
        key = self.key_func(self._request_class(scope))
        if type(key) is not str and inspect.isawaitable(key):
            key = await key
        return key

    def _with_headers(self, info: wire.Info, key: Any, path: str, send: Send) -> Send:
        """Return `send` with the limit added to the header of the response."""

        # This returns the awaitable of `send` directly, which saves a coroutine frame for each message.
        def send_with_limit(message: Message) -> Awaitable[None]:
            if message["type"] == "http.response.start":
                policy = None if self._family == wire.X_RATELIMIT else self._target.policy(key, path, info)
                ours = wire.fields(self._family, info, policy)
                # A new message: the list may belong to a response object that is sent again.
                message = {**message, "headers": wire.merged(message.get("headers", ()), ours)}
            return send(message)

        return send_with_limit

    async def _refuse(self, key: Any, path: str, info: wire.Info, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond with status 429, the rate limit headers and a JSON body."""
        if self._integer_retry_after:
            info = {**info, "retry_after": wire.retry_after_seconds(info["retry_after"])}
        detail = wire.denial_detail(info, with_limit=True)
        if self._raise_on_limit:
            raise http_exception()(429, detail=detail, headers=wire.denial_header_texts(info))
        policy = None
        if self._problem_json or self._family != wire.X_RATELIMIT:
            policy = self._target.policy(key, path, info)
        if self._problem_json and policy is not None:
            content_type = b"application/problem+json"
            body = wire.problem_body(detail, policy)
        else:
            content_type = b"application/json"
            body = wire.json_body(detail)
        fields = [(b"content-type", content_type), (b"content-length", b"%d" % len(body))]
        fields += wire.denial_fields(self._family, info, policy)
        await send_readable(self._inner, scope, receive, send, 429, fields, body)


_DEFAULT_KEY_FUNC = RateLimitMiddleware._default_key_func
_DISPATCH = RateLimitMiddleware.dispatch


def _warn_of_near_misses(paths: list[str], router: Any) -> None:
    """Name the paths that differ from a route by a slash. Others may belong to another application."""
    routes = {shape(template).strip("/"): template for template in all_templates(router) if template}
    exact = set(map(shape, all_templates(router)))
    for path in paths:
        route = routes.get(shape(path).strip("/"))
        if route is not None and shape(path) not in exact:
            logger.warning(
                "The rate limit setting for %r does not apply to the route %r: use the route's spelling", path, route
            )


def _request_class() -> Any:
    try:
        from starlette.requests import Request
    except ImportError:
        raise ImportError("key_func is called with a Starlette request: install starlette") from None
    return Request


def _excluded(paths: Any, v1_2: bool) -> set[str]:
    """Return the set of excluded paths; v1.2 took an empty list for "the defaults"."""
    if paths is None or (v1_2 and not paths):
        return set(DEFAULT_EXCLUDED)
    if isinstance(paths, (str, bytes)) or not isinstance(paths, Iterable):
        raise TypeError(f"exclude_paths must be an iterable of paths, got {paths!r}")
    excluded = set(paths)
    for path in excluded:
        if not isinstance(path, str):
            raise TypeError(f"exclude_paths must contain strings, got {path!r}")
    return excluded


def _one_of(field: str, value: Any, choices: tuple[str, ...]) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{field} must be a string, got {value!r}")
    return check_choice(field, value, choices)
