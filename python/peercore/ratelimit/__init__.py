"""The rate limiter. Import its classes from `peercore.services.rate_limiter`.

One client must not be able to use up a server. Each *key*, such as a client's address, has a token bucket that holds up
to ``burst_size`` tokens and refills at ``requests_per_minute``. A request takes a token, or is denied if there is none.
The package replaces the limiter of v1.2, the original Python services, and keeps its interface.

An HTTP request takes these steps:

1. `middleware` receives it. `dependency` and `decorators` are the alternatives for single endpoints.
2. `target` finds the limit (`config`) that applies. `endpoint` has the limits for single paths, and `paths` and
   `routes` match the request's path to a template. `route_index` selects the routes that are worth trying.
3. `clients` and `keys` build the bucket's key, by default from the client's address and the route.
4. `limiter` takes a token from the bucket table in the C++ core. For buckets on Redis, the call goes through
   `redis_store`, `redis_client` and `redis_pipeline` instead.
5. `headers` formats the rate limit headers, and the 429 response for a denied request. `cors` lets a browser read that
   response, and `denial_log` logs the denial.

Callers of `acquire` wait for a token instead of being denied. They line up in `token_queue`, or in `remote_queue` for
Redis. `views` presents the native table as the dicts that v1.2's callers expect.

Terms:

- A *store* is where the buckets are: in this process, in one host's shared memory, or on Redis. `stores` selects it.
- A *template* is a pattern such as ``/users/{id}``. All paths that match it share a client's bucket.
- The C++ core performs a method marked ``@native``. The Python body runs only for calls that the core does not handle.
"""
