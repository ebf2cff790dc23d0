"""Lets plain HTTP clients use the mesh's publish/subscribe topics.

``POST /topics/NAME`` publishes a JSON body. ``GET /topics?filter=...`` subscribes, and streams the messages as
server-sent events until the client disconnects. In a filter, ``+`` matches one level and ``#`` all remaining levels.
"""

from __future__ import annotations

import json

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from peercore.agents import rpc
from peercore.base.json_form import as_json
from peercore.base.task_group import TaskGroup
from peercore.groups.errors import NotPermitted
from peercore.mesh.gateway.responses import Replies, read_body
from peercore.mesh.member_list import MemberList
from peercore.node.errors import MessageTooLarge
from peercore.topics import TopicMessage, Topics
from peercore.topics.names import check_filter


class TopicsEndpoint:
    """Serves ``/topics`` and the paths below it."""

    def __init__(self, topics: Topics, members: MemberList, replies: Replies) -> None:
        self._topics = topics
        self._members = members
        self._replies = replies
        self._cancelling = TaskGroup()

    async def publish(self, request: Request) -> Response:
        """Publish the JSON body."""
        try:
            payload = rpc.decode(await read_body(request))
        except ValueError as error:
            raise HTTPException(400, f"the body is not JSON: {error}") from None
        try:
            await self._topics.publish(request.path_params["name"], payload)
        except (MessageTooLarge, ValueError) as error:
            raise HTTPException(413 if isinstance(error, MessageTooLarge) else 400, str(error)) from None
        except NotPermitted as error:  # the member was removed meanwhile
            raise HTTPException(503, str(error)) from None
        return Response(status_code=204)

    async def subscribe(self, request: Request) -> Response:
        """Stream the messages that match the filter, or all."""
        wanted = _filter_of(request)
        if request.method == "HEAD":
            return Response(media_type="text/event-stream")
        reply = self._replies.new()
        reply.error_for = _last_event
        try:
            subscription = await self._topics.subscribe(wanted, lambda message: reply.push(self._event(message)))
        except BaseException:
            reply.close()
            raise
        # The reply cannot have closed during the await. Disconnects are noticed only once it is being sent, and the
        # memory limit closes only replies with unread messages, which arrive later, in a task of the subscription.
        # A gateway that stops may have finished it, but it is then still sent and closed.
        reply.on_close = lambda: self._cancelling.spawn(subscription.cancel())
        reply.begin_stream()
        return reply

    def _event(self, message: TopicMessage) -> bytes:
        """Return a message as JSON. If its payload cannot be converted, the event has an "error" instead."""
        sender = self._members.acting(message.sender)
        event = {"topic": message.topic, "payload": None, "sender": sender.name if sender else message.sender}
        try:
            return json.dumps(event | {"payload": as_json(message.payload, allow_nan=False)}).encode()
        except (TypeError, ValueError, RecursionError) as error:
            return json.dumps(event | {"error": f"the payload is not JSON-serializable: {error}"}).encode()


def _last_event(reason: str) -> bytes:
    """Return the event that tells a subscriber why the gateway ends its stream."""
    return json.dumps({"topic": None, "payload": None, "sender": None, "error": reason}).encode()


def _filter_of(request: Request) -> str:
    """Return the request's validated topic filter, which is "#" by default. Raises HTTPException."""
    given, *others = request.query_params.getlist("filter") or ["#"]
    if others:
        raise HTTPException(400, "a stream can have at most one filter")
    wanted = "/".join("+" if level == " " else level for level in given.split("/"))  # a query's + reads as a space
    try:
        check_filter(wanted)
    except ValueError as error:
        raise HTTPException(400, f"{error} (in a URL, # is written %23)") from None
    return wanted
