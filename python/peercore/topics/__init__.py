"""Publish and subscribe without a broker, with the topic names, filters and retained messages of MQTT 3.1.1.

docs/advanced/topics.md shows how to use it.
"""

# `overlay`, with its `neighbours` and `broadcast`, decides and knows no socket or clock. `topics` runs it on a node.

from peercore.topics.retained import RetainedFull
from peercore.topics.subscription import Subscription, TopicMessage
from peercore.topics.topics import Topics

__all__ = ["RetainedFull", "Subscription", "TopicMessage", "Topics"]
