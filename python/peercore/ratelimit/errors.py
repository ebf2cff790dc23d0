"""The rate limiter's exception. It has a module of its own because the connection pool raises it too."""


class RateLimitExceeded(Exception):
    """A caller has exceeded its rate limit. Both the rate limiter and the WebSocket pool raise this exception."""
