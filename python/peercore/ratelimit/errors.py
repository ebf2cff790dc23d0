"""The rate limiter's exception. It has a module of its own because the connection pool raises it too."""


class RateLimitExceeded(Exception):
    """A caller went over its limit. v1.2's `connection_pool` imports it from `rate_limiter`."""
