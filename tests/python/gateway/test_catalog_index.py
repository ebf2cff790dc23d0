"""The catalog's names, and its reading of an agent's lists."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peercore.agents.rpc import Refused, RpcError
from peercore.mesh.gateway.catalog_index import Index
from peercore.mesh.gateway.listing import Listing, read_list

pytestmark = pytest.mark.integration

WORDS = st.sampled_from(["a", "b", "a_a", "a_b", "a.b", "ü", "x" * 70, "x" * 71])
URIS = st.sets(st.sampled_from(["", "x:/", "x:/a", "x:/a/b", "y:a", "peercore://a/a/x:/"]))


def with_tools(member, agent, *tools, **options):
    return Listing(member, agent, lists={"tools": [{"name": name, "title": name} for name in tools]}, **options)


def names_in(*listings):
    return [tool["name"] for tool in Index(listings).lists["tools"]]


@given(st.dictionaries(st.tuples(WORDS, WORDS), st.sets(WORDS)))
def test_each_tool_has_a_valid_name_that_leads_back_to_it(agents):
    listings = [with_tools(*key, *tools) for key, tools in agents.items()]
    index, names = Index(listings), names_in(*reversed(listings))
    assert all(re.fullmatch(r"[A-Za-z0-9_-]{1,64}", name) for name in names)
    routes = [index.route("tools/call", {"name": name}) for name in names]
    reached = [(source.first.member, source.first.agent, params["name"]) for source, params in routes]
    assert sorted(reached) == sorted((*key, tool) for key, tools in agents.items() for tool in tools)


@given(st.dictionaries(WORDS, st.tuples(URIS, URIS)))
def test_each_resource_and_filled_template_leads_back_to_its_agent(agents):
    listings = [Listing("a", name) for name in agents]
    for each, (uris, prefixes) in zip(listings, agents.values(), strict=True):
        each.lists["resources"] = [{"uri": uri, "origin": (each.agent, uri)} for uri in uris]
        each.lists["resourceTemplates"] = [
            {"uriTemplate": f"{p}{{}}", "origin": (each.agent, f"{p}a")} for p in prefixes
        ]
    index = Index(listings)
    for item in index.lists["resources"] + index.lists["resourceTemplates"]:
        source, params = index.route("resources/read", {"uri": item.get("uriTemplate", item.get("uri")).format("a")})
        assert (source.first.agent, params["uri"]) == item["origin"]


def test_the_name_of_an_absent_agent_goes_to_no_other():
    listings = with_tools("a", "disk", "read", is_present=False), with_tools("b", "disk", "read")
    assert names_in(*listings) == ["b_disk_read"]
    with pytest.raises(Refused, match="a:disk is offline"):
        Index(listings).route("tools/call", {"name": "a_disk_read"})


def test_only_agents_with_the_same_tools_are_merged():
    first = with_tools("a", "gpu", "x", "y", spread=True)
    assert names_in(first, with_tools("b", "gpu", "y", "x", spread=True)) == ["gpu_x", "gpu_y"]
    assert names_in(first, with_tools("b", "gpu", "x", spread=True)) == ["a_gpu_x", "a_gpu_y", "b_gpu_x"]


def test_a_link_in_a_result_can_be_read():
    listing, links = (
        Listing("a", "disk"),
        [{"type": "resource_link", "uri": uri} for uri in ("x:new", "https://a.test")],
    )
    Index([listing]).rename_uris(listing, {"content": [*links, None]})
    assert [link["uri"] for link in links] == ["peercore://a/disk/x:new", "https://a.test"]


def test_a_link_from_a_spread_agent_leads_to_the_member_that_made_it():
    index = Index(listings := [with_tools(member, "gpu", "draw", spread=True) for member in "ab"])
    index.rename_uris(listings[1], {"content": [link := {"type": "resource_link", "uri": "x:new"}]})
    assert index.route("resources/read", link)[0].listings == listings[1:]


def test_the_user_interface_of_a_tool_can_be_read():
    lists = {"tools": [{"name": "draw", "_meta": {"ui": {"resourceUri": "ui://view"}}}]}
    index = Index(Listing(member, "app", lists=lists) for member in "ab")
    uri = index.lists["tools"][1]["_meta"]["ui"]["resourceUri"]
    source, params = index.route("resources/read", {"uri": uri})
    assert (uri[:5], source.first.member, params) == ("ui://", "b", {"uri": "ui://view"})


async def test_all_pages_are_read_unless_they_never_end():
    async def page(method, params):
        number = params.get("cursor", 0) + 1
        return {"prompts": [{"name": str(number)}], "nextCursor": None if number == last else number}

    last = 3
    assert [each["name"] for each in await read_list(page, "prompts")] == ["1", "2", "3"]
    last = None
    with pytest.raises(RpcError, match="exceeds 1000 pages"):
        await read_list(page, "prompts")
