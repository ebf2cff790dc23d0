"""The two classes of v1.2's `crypto` that remember nonces, without the rest of `CryptoManager`."""

from __future__ import annotations

import logging
import time
from datetime import datetime

logger = logging.getLogger(__name__)

TIMESTAMP_TOLERANCE_SECONDS = 60
REPLAY_WINDOW_SECONDS = 300


class ReplayProtector:
    """Remembers each nonce with its sender's time."""

    def __init__(self, max_age_seconds: float = 300) -> None:
        self.max_age_seconds = max_age_seconds
        self._seen_nonces: set[str] = set()
        self._nonce_timestamps: dict[str, float] = {}

    def is_replay(self, nonce: str, timestamp: float) -> bool:
        """Return whether the message is too old, or its nonce is known."""
        return time.time() - timestamp > self.max_age_seconds or nonce in self._seen_nonces

    def record_nonce(self, nonce: str, timestamp: float) -> None:
        """Remember the nonce, and forget the old ones."""
        self._seen_nonces.add(nonce)
        self._nonce_timestamps[nonce] = timestamp
        self._cleanup_old_nonces()

    def check_and_record(self, nonce: str, timestamp: float) -> bool:
        """Record the nonce unless it is a replay, and return whether it was recorded."""
        if self.is_replay(nonce, timestamp):
            return False
        self.record_nonce(nonce, timestamp)
        return True

    def is_valid(self, nonce: str, timestamp: float | str) -> tuple[bool, str | None]:
        """Do what `check_and_record` does, also for an ISO text, and give the reason for a refusal."""
        if isinstance(timestamp, str):
            try:
                timestamp = datetime.fromisoformat(timestamp.replace("Z", "+00:00")).timestamp()
            except ValueError as error:
                return False, f"Invalid timestamp format: {error}"
        if self.check_and_record(nonce, timestamp):
            return True, None
        return False, "Timestamp too old" if abs(time.time() - timestamp) > self.max_age_seconds else "Replay detected"

    def _cleanup_old_nonces(self) -> None:
        now = time.time()
        expired = [nonce for nonce, then in self._nonce_timestamps.items() if now - then > self.max_age_seconds]
        for nonce in expired:
            self._seen_nonces.discard(nonce)
            del self._nonce_timestamps[nonce]


class CryptoManager:
    """Remembers each nonce with the time of its arrival."""

    def __init__(self, entity_id: str) -> None:
        self.entity_id = entity_id
        self._seen_nonces: set[str] = set()
        self._nonce_timestamps: dict[str, float] = {}

    def check_and_record_nonce(self, nonce: str, timestamp: float) -> bool:
        """Record the nonce unless it is known or its time is far from now, and return whether it was recorded."""
        now = time.time()
        if abs(now - timestamp) > TIMESTAMP_TOLERANCE_SECONDS or nonce in self._seen_nonces:
            logger.warning("%s refuses the nonce %s", self.entity_id, nonce)
            return False
        self._seen_nonces.add(nonce)
        self._nonce_timestamps[nonce] = now
        self._cleanup_old_nonces()
        return True

    def _cleanup_old_nonces(self) -> None:
        now = time.time()
        expired = [nonce for nonce, then in self._nonce_timestamps.items() if now - then > REPLAY_WINDOW_SECONDS]
        for nonce in expired:
            self._seen_nonces.discard(nonce)
            del self._nonce_timestamps[nonce]
