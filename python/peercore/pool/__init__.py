"""Pools of HTTP/1.1 and WebSocket connections. Import the classes from `peercore.services.connection_pool`.

Opening a connection for each request is slow, and calling a server that keeps failing wastes time. The HTTP pool reuses
connections, retries where that is safe, and has a circuit breaker for each server. It replaces the pool of v1.2, the
original Python services. That pool used aiohttp, so this one keeps aiohttp's keyword arguments and exception classes,
although its client is written in C++.

A simple request whose first attempt succeeds runs entirely in C++, on the fast path. Any other takes these steps:

1. `manager` finds the `peer`, which holds its connections, `breaker`, `cookies` and `peer_defaults`.
2. `call` checks the keywords, and `body` turns ``json=`` or ``data=`` into bytes or a stream.
3. `attempts` asks the circuit breaker, and `hop` sends the request and follows redirects. `upload` sends a streamed
   body. A request with an ``https://`` `proxy` or a rare option goes through `aiohttp_exchange` instead.
4. After a failure, `attempts` decides whether repeating the request is safe, and `retry` chooses the delay.
5. `result` gives the caller the decoded body, a `response`, or one of the `errors`.

`single_post` is the request that `HttpDeliveryWorker` makes, without retries or redirects.

`options` has the settings of the pool, and `config` and `tls` those of a peer. `websocket` is a separate pool, which
shares `breaker`, `config` and the exceptions.

Terms:

- A *peer* is a server that the application has registered under an id, with a base URL.
- An *attempt* is one try of a request. ``max_retries`` counts attempts, including the first.
- A circuit breaker is *closed* while requests pass, and *open* while it rejects them. After a delay it becomes
  *half-open*, and lets a few trial requests through.
- The C++ core performs a method marked ``@native``. The Python body runs only for calls that the core does not handle.
"""
