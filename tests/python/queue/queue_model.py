"""The queue in a few lines of Python over a dict: what the model test compares with."""

from dataclasses import dataclass, field

from queue_files import DAY, HOUR


@dataclass
class ModelMessage:
    recipient_id: str
    content: tuple
    priority: int
    max_retries: int
    created_at: int
    expires_at: float
    number: int
    status: str = "pending"
    retry_count: int = 0
    due_at: float | None = None
    ended_at: float | None = None


@dataclass
class Model:
    """Messages by id. Times are epoch seconds; delays are without jitter."""

    messages: dict = field(default_factory=dict)
    offline: set = field(default_factory=set)
    count: int = 0

    def put(self, message_id, recipient_id, content, priority, max_retries, expires_at, now):
        """Store a message; False when there is one of that id with other content."""
        known = self.messages.get(message_id)
        if known is not None:
            return (known.recipient_id, known.content, known.priority, known.max_retries) == (
                *(recipient_id, content),
                *(priority, max_retries),
            )
        self.count += 1
        self.messages[message_id] = ModelMessage(
            recipient_id, content, priority, max_retries, int(now), expires_at, self.count
        )
        return True

    def deliver(self, message_id, now):
        message = self.messages.get(message_id)
        if message is not None and message.status != "delivered":
            message.status, message.ended_at = "delivered", now

    def fail(self, message_id, now):
        """Count a failure; whether there will be another attempt."""
        message = self.messages.get(message_id)
        if message is None or message.status != "pending":
            return False
        if message.retry_count >= message.max_retries - 1:
            message.status, message.ended_at = "failed", now
            return False
        message.due_at = now + min(300, 2**message.retry_count)
        message.retry_count += 1
        return True

    def cleanup(self, now, days):
        """Delete what is past its time; how many."""
        gone = [
            message_id
            for message_id, message in self.messages.items()
            if (message.status == "pending" and message.expires_at < now)
            or (message.status != "pending" and message.ended_at < now - days * DAY)
        ]
        for message_id in gone:
            del self.messages[message_id]
        return len(gone)

    def pending(self, recipient_id, now):
        """Ids for the recipient, in order."""
        return self.ordered(lambda message: message.recipient_id == recipient_id and message.expires_at > now)

    def due(self, now):
        """Ids of what is to be tried again now."""
        return self.ordered(
            lambda message: (
                message.due_at is not None
                and message.due_at <= now < message.expires_at
                and message.recipient_id not in self.offline
            )
        )

    def ordered(self, wanted):
        found = [item for item in self.messages.items() if item[1].status == "pending" and wanted(item[1])]
        found.sort(key=lambda item: (item[1].priority, item[1].created_at, item[1].number))
        return [message_id for message_id, _ in found]

    def numbers(self):
        """Total, pending, delivered, failed, pending by recipient."""
        states = [message.status for message in self.messages.values()]
        waiting = [message.recipient_id for message in self.messages.values() if message.status == "pending"]
        counts = [states.count(name) for name in ("pending", "delivered", "failed")]
        return len(states), *counts, {recipient: waiting.count(recipient) for recipient in set(waiting)}


def expiry(now, ttl_hours):
    """When a message of that time to live expires."""
    return now + ttl_hours * HOUR
