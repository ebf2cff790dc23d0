"""Paging through the lists of servers that end them in different ways."""

import pytest

from peercore.agents.mcp_client import pages
from peercore.agents.rpc import Interrupted, RpcError


async def read(by_cursor):
    async def call(method, params):
        if isinstance(page := by_cursor[params.get("cursor")], Exception):
            raise page
        return {"item": page[0], "nextCursor": page[1]}

    return "".join([page["item"] async for page in pages(call, "tools/list", 3)])


@pytest.mark.parametrize(
    ("by_cursor", "items"),
    [
        ({None: ("a", ""), "": ("b", None)}, "ab"),
        ({None: ("a", ""), "": ("a", "")}, "a"),
        ({None: ("a", "2"), "2": ("b", ""), "": ("a", "2")}, "ab"),
        ({None: ("a", ""), "": RpcError(-32602, "no such cursor")}, "a"),
        ({None: ("a", "2"), "2": ("b", "3"), "3": ("c", "2")}, "abc"),
    ],
)
async def test_each_page_is_read_once(by_cursor, items):
    assert await read(by_cursor) == items


@pytest.mark.parametrize(
    ("by_cursor", "cause"),
    [
        ({None: ("a", ""), "": Interrupted("lost")}, "lost"),
        ({None: ("a", "2"), "2": RpcError(-32602, "no such cursor")}, "no such cursor"),
        ({None: ("a", "2"), "2": ("b", "3"), "3": ("c", "4")}, "exceeds 3 pages"),
    ],
)
async def test_a_part_of_a_list_does_not_pass_for_the_whole(by_cursor, cause):
    with pytest.raises(RpcError, match=cause):
        await read(by_cursor)
