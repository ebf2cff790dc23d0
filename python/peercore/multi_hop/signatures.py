"""Signs and verifies messages, so that a node on the path cannot forge or change them.

The original sender signs the JSON array `[id, sender, destination, deadline, digest]`. The deadline is the `expires_at`
string as it is sent, and the digest is the SHA-256 of the payload's JSON with sorted keys and no spaces. Every node on
the path can verify that, but v1.2 nodes do not pass signatures on.

A neighbour signs a route advertisement's whole JSON, in the same canonical form. The key `to`, with the recipient's id,
takes the place of `signature`, so that the advertisement cannot be replayed to another node.
"""

from __future__ import annotations

import base64
import hashlib
import inspect
import json
from typing import Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.multi_hop.options import Signer, Verifier

logger = get_logger("services.multi_hop_router")


class Signatures:
    """Signs own messages if there is a `signer`, and has those of others checked if there is a `verifier`."""

    def __init__(self, signer: Signer | None, verifier: Verifier | None) -> None:
        self._signer = signer
        self._verifier = verifier

    @property
    def required(self) -> bool:
        """Whether messages and advertisements without a valid signature are dropped."""
        return self._verifier is not None

    def sign(self, forwarding: _core.HopForwarding, message_id: str) -> None:
        """Sign a message that was submitted just now."""
        if self._signer is not None and (stored := forwarding.stored_message(message_id)):
            message = json.loads(stored)  # sign what receivers will parse, where numeric keys sort as strings
            sender = message["original_sender"]
            destination = message["final_destination"]
            text = signed_text(message_id, sender, destination, message["expires_at"], message["payload"])
            forwarding.sign(message_id, base64.b64encode(self._signer.sign(text)).decode())

    def sign_advertisement(self, message: dict[str, Any], to: str) -> None:
        """Sign a route advertisement for the neighbour `to`."""
        if self._signer is not None:
            message["signature"] = base64.b64encode(self._signer.sign(_advertised_text(message, to))).decode()

    async def valid(self, data: Any, receiver: str) -> bool:
        """Whether its original sender signed a message, or a neighbour an advertisement for `receiver`.

        False for everything else, errors included.
        """
        assert self._verifier is not None
        try:
            sender, text, encoded = _claim(data, receiver)
            signature = base64.b64decode(encoded, validate=True)
        except KeyError, TypeError, ValueError, AttributeError, RecursionError:
            return False
        try:
            verdict = self._verifier(sender, text, signature)
            return bool(await verdict if inspect.isawaitable(verdict) else verdict)
        except KeyError:  # the sender is unknown
            return False
        except Exception:
            logger.exception("The verifier failed")
            return False


def signed_text(message_id: str, sender: str, destination: str, expires_at: str, payload: Any) -> bytes:
    """Return the bytes that a message's signature covers."""
    canonical = json.dumps(payload, sort_keys=True, separators=(",", ":"))
    digest = hashlib.sha256(canonical.encode()).hexdigest()
    return json.dumps([message_id, sender, destination, expires_at, digest]).encode()


def _advertised_text(message: dict[str, Any], to: str) -> bytes:
    unsigned = {name: value for name, value in message.items() if name != "signature"}
    return json.dumps({**unsigned, "to": to}, sort_keys=True, separators=(",", ":")).encode()


def _claim(data: dict[str, Any], receiver: str) -> tuple[str, bytes, str]:
    """Return who is said to have signed what, and the signature. Raises KeyError, TypeError and the like."""
    forward = data.get("forward")
    sender = forward["original_sender"] if forward else data["sender"]
    if not isinstance(sender, str):
        raise TypeError("the sender must be a str")
    if not forward:
        return sender, _advertised_text(data, receiver), data["signature"]
    message_id = _core.base_message_id(data["message_id"])
    text = signed_text(message_id, sender, forward["final_destination"], forward["expires_at"], data["payload"])
    return sender, text, forward["signature"]
