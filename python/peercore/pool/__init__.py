"""Connections to peers: the pooled HTTP/1.1 client, circuit breakers, WebSockets.

A simple request whose first attempt succeeds runs entirely in C++, on the fast path. Any other takes these steps:

1. `manager` finds the `peer`, which holds its connections, `breaker`, `cookies` and `peer_defaults`.
2. `call` checks the keywords, and `body` turns ``json=`` or ``data=`` into bytes or a stream.
3. `attempts` asks the circuit breaker, sends the request and follows redirects. `upload` sends a streamed body.
   A request with a rare option, such as ``proxy=``, goes through `aiohttp_exchange` instead of the native client.
4. After a failure, `attempts` decides whether repeating the request is safe, and `retry` chooses the delay.
5. The caller gets the decoded body, a `response`, or one of the `errors`.
"""
