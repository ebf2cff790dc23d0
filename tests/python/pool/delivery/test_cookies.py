"""No cookie of one call reaches another, unless the caller passes it on or the pool has ``compat="v1.2"``."""

import asyncio
import json
from http.cookies import SimpleCookie
from urllib.parse import parse_qs, urlsplit

import pytest
from pool_managers import PEER, manager_for

from peercore.pool.cookies import cookies_for, read_set_cookie
from tests.servers.scripted import ScriptedServer, answer, forever, json_answer, respond

V1_2 = {"compat": "v1.2"}
both_clients = pytest.mark.parametrize("options", [{}, {"max_line_size": 9999}], ids=["native", "aiohttp"])


def shop(request):
    """Set the cookie that `set` names, and redirect to `to`, or else respond with the request's cookies."""
    query = {name: values[0] for name, values in parse_qs(urlsplit(request.target).query).items()}
    headers = {"Set-Cookie": query["set"]} if "set" in query else {}
    if "to" in query:
        return answer(status=303, headers=headers | {"Location": query["to"]})
    return json_answer(json.dumps(request.headers.get("cookie")).encode(), 200, headers)


@pytest.fixture
def server():
    with ScriptedServer([forever(respond(shop))]) as server:
        yield server


@pytest.fixture
def url(server):
    return f"http://localhost:{server.port}"  # with compat, an IP address cannot set a cookie


@both_clients
async def test_a_cookie_lasts_only_through_the_redirects_of_its_call(url, options):
    async with manager_for(url) as pool:
        users = ["ann", "bob", "eve"]
        logins = [pool.post(PEER, "/login", params={"set": f"sid={each}", "to": "/"}, **options) for each in users]
        assert await asyncio.gather(*logins) == [f"sid={each}" for each in users]
        assert await pool.get(PEER, "/", params={"set": "sid=ann"}, **options) is None
        assert await pool.get(PEER, "/", **options) is None
        assert await pool.get(PEER, "/", headers={"Cookie": "sid=bob"}, **options) == "sid=bob"
        async with pool.acquire(PEER) as connection:
            await connection.get("/", params={"set": "sid=ann"}, **options)
            assert await connection.get("/", **options) is None


@both_clients
@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
async def test_a_cookie_that_a_redirect_renews_replaces_the_given_one(url, host, options):
    async with manager_for(url.replace("localhost", host)) as pool:
        params, given = {"set": "sid=new", "to": "/"}, {"sid": "old", "theme": "dark"}
        assert await pool.post(PEER, "/", params=params, cookies=given, **options) == "sid=new; theme=dark"


@both_clients
async def test_with_compat_requests_share_cookies(url, options):
    async with manager_for(url, V1_2) as pool:
        await pool.get(PEER, "/", params={"set": "sid=1"}, **options)
        assert await pool.get(PEER, "/") == await pool.get(PEER, "/", **options) == "sid=1"
        assert await pool.get(PEER, "/", cookies={"sid": "2"}, **options) == "sid=2"
        pool.register_peer(PEER, url)
        assert await pool.submit(PEER, "POST", "/", json={}) == "sid=1"
        pool.register_peer("other", url)
        assert await pool.get("other", "/") is None


@pytest.mark.parametrize("of_pool", [{}, V1_2], ids=str)
@pytest.mark.usefixtures("both_paths")
async def test_jobs_and_webhooks_neither_keep_nor_get_a_cookie(server, url, of_pool):
    async with manager_for(url, of_pool) as pool:
        await pool._post_json(PEER, {}, "/?set=job%3D1", None)
        await pool._post_once(PEER, b"{}", path="/?set=hook%3D1")
        assert await pool.get(PEER, "/", params={"set": "sid=1"}) is None
        await pool._post_json(PEER, {}, "/", None)
        await pool._post_once(PEER, b"{}")
    assert [each.headers.get("cookie") for each in server.requests] == [None] * 5


@both_clients
@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
@pytest.mark.parametrize(
    "attributes", ["", "; Path=/", "; Path=/app; HttpOnly", "; Priority=High; Partitioned; SameSite=Lax; Novel"]
)
async def test_a_logins_cookies_can_be_passed_on(url, host, attributes, options):
    async with manager_for(url.replace("localhost", host)) as pool:
        params = {"set": f"sid=a1{attributes}", "to": "/app"}
        login = await pool.request_full(PEER, "POST", "/app/login", params=params, allow_redirects=False, **options)
        assert await pool.get(PEER, "/app/orders", cookies=login.cookies, **options) == "sid=a1"


@pytest.mark.parametrize("value", ["ab+c/d==", '"x y"', '{"a":1}', "s%3Aa.b", ""])
async def test_a_cookie_is_sent_back_as_it_was_set(url, value):
    async with manager_for(url) as pool:
        response = await pool.request_full(PEER, "GET", "/", params={"set": f"route={value}; Path=/"})
        assert await pool.get(PEER, "/", cookies=response.cookies) == f"route={value}"


def test_a_malformed_field_does_not_hide_the_others():
    assert list(read_set_cookie(["a b=1", "flag", "=1", "path=1", "ok=1; Max-Age=5"])) == ["ok"]


@pytest.mark.parametrize(
    ("attributes", "url", "is_sent"),
    [
        ("Domain=.example.com", "http://shop.example.com/", True),
        ("Domain=example.com", "http://example.com:81/", True),
        ("Domain=example.com", "http://badexample.com/", False),
        ("Path=/app", "http://shop/app?a=/", True),
        ("Path=/app", "http://shop/application", False),
        ("Secure", "https://shop/", True),
        ("Secure", "http://shop/", False),
    ],
)
def test_a_given_cookie_goes_only_where_its_attributes_allow(attributes, url, is_sent):
    assert ("a" in cookies_for(url, SimpleCookie(f"a=1; {attributes}"))) == is_sent
