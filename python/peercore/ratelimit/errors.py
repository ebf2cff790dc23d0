"""The rate limiter's exception. It has a module of its own because the connection pool raises it too."""


class RateLimitExceeded(Exception):
    """A caller has exceeded its rate limit. Both the rate limiter and the WebSocket pool raise this exception."""


class PeerRateLimitExceeded(RateLimitExceeded):
    """The WebSocket pool has not sent a message, because the peer's `max_messages_per_minute` is used up."""
