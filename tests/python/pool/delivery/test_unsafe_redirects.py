"""Redirects that would leak a request, or pass another request's result off as its own."""

import ssl

import pytest
from pool_managers import OK, PEER, manager_for, outcome

from peercore.pool.errors import InsecureRedirect, StatusError
from tests.servers.misbehaviour import FLAWLESS
from tests.servers.scripted import ScriptedServer, answer, forever, json_answer, respond, start_tls

pytestmark = pytest.mark.parametrize("options", [{}, {"max_line_size": 9999}], ids=["native", "aiohttp"])


def moving(status, location):
    """A step that redirects "/old" to what the function `location` returns."""

    def response(request):
        return answer(status=status, headers={"Location": location()}) if request.target == "/old" else json_answer()

    return forever(respond(response))


@pytest.fixture(scope="module")
def tls(authority):
    certificate = authority.issue("redirects")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.certificate_file, certificate.key_file)
    return start_tls(context)


@pytest.mark.parametrize("named", ["http://localhost:{port}", "http://localhost", "HTTP://LocalHost:80"])
async def test_a_server_that_names_itself_with_http_stays_on_https(authority, tls, options, named):
    with ScriptedServer([tls, moving(307, lambda: named.format(port=server.port) + "/new?a=1")]) as server:
        url = f"https://localhost:{server.port}"
        async with manager_for(url, ca_file=authority.ca_file, headers={"X-Key": "secret"}) as pool:
            assert await pool.post(PEER, "/old", json=1, headers={"Authorization": "a"}, **options) == OK
    sent = server.requests[-1]
    assert (sent.target, sent.body) == ("/new?a=1", b"1")
    assert (sent.headers["x-key"], sent.headers["authorization"]) == ("secret", "a")


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"], ids=["another port", "another host"])
@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_any_other_redirect_to_http_raises_unless_with_compat(authority, tls, options, host, method):
    with (
        ScriptedServer(FLAWLESS) as plain,
        ScriptedServer([tls, moving(307, lambda: f"http://{host}:{plain.port}/secret")]) as server,
    ):
        url = f"https://localhost:{server.port}"
        async with manager_for(url, ca_file=authority.ca_file, max_retries=3, failure_threshold=1) as pool:
            with pytest.raises(InsecureRedirect, match=f"to http://{host}:{plain.port}; have the server"):
                await pool.request(PEER, method, "/old", **options)
            assert await pool.get_circuit_states() == {PEER: "closed"}
        assert (len(server.requests), plain.requests) == (1, [])
        async with manager_for(url, {"compat": "v1.2"}, ca_file=authority.ca_file) as pool:
            assert await pool.request(PEER, method, "/old", **options) == OK


async def test_a_post_that_a_301_turns_into_a_get_raises(options):
    with ScriptedServer([moving(301, lambda: "/new")]) as server:
        async with manager_for(server.url, failure_threshold=1) as pool:
            with pytest.raises(StatusError, match="new URL") as raised:
                await pool.post(PEER, "/old", json=1, **options)
            assert (raised.value.status, str(raised.value.request_info.url)) == (301, f"{server.url}/new")
            assert await pool.request(PEER, "PUT", "/old", json=1, **options) == OK
            assert (await pool.request_full(PEER, "POST", "/old", **options)).method == "GET"


@pytest.mark.parametrize(("status", "of_pool"), [(302, {}), (303, {}), (301, {"compat": "v1.2"})])
async def test_other_redirects_of_a_post_give_the_gets_result(options, status, of_pool):
    with ScriptedServer([moving(status, lambda: "/new")]) as server:
        async with manager_for(server.url, of_pool) as pool:
            assert await outcome(pool.post(PEER, "/old", json=1, **options)) == OK


def site(redirects, page_type="text/html; charset=utf-8"):
    """A step that answers the first requests with these statuses and locations, and all later ones with a page."""
    remaining = list(redirects)

    def response(_):
        if not remaining:
            return answer(b'"page"', headers={"Content-Type": page_type})
        status, location = remaining.pop(0)
        return answer(status=status, headers={"Location": location})

    return [forever(respond(response))]


@pytest.mark.parametrize(
    ("method", "statuses"), [("POST", [302]), ("POST", [303]), ("POST", [307, 302, 301]), ("PUT", [302, 303])]
)
async def test_a_json_request_that_ends_at_an_html_page_raises(options, method, statuses):
    with ScriptedServer(site([(each, f"/login/{each}") for each in statuses])) as server:
        async with manager_for(server.url, max_retries=3, failure_threshold=1) as pool:
            with pytest.raises(StatusError, match=f"the {method} was redirected to an HTML page"):
                await pool.request(PEER, method, "/orders", json=1, **options)
            assert await pool.get_circuit_states() == {PEER: "closed"}
    assert len(server.requests) == len(statuses) + 1


async def test_a_stream_that_ends_at_an_html_page_raises_and_frees_its_connection(options):
    endless = b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 99\r\n\r\n<html>"
    redirect = answer(status=302, headers={"Location": "/login"})
    with ScriptedServer([forever(respond(lambda each: endless if each.method == "GET" else redirect))]) as server:
        async with manager_for(server.url) as pool:
            with pytest.raises(StatusError, match="HTML page"):
                await pool.post(PEER, "/chat", json=1, read_response=False, **options)
            assert pool.snapshot()[PEER]["connections"]["in_use"] == 0


async def test_the_new_url_is_that_of_the_move_even_if_its_get_is_redirected(options):
    with ScriptedServer(site([(301, "/v2/orders"), (302, "/login")])) as server:
        async with manager_for(server.url) as pool:
            with pytest.raises(StatusError, match="new URL") as raised:
                await pool.post(PEER, "/orders", json=1, **options)
    assert str(raised.value.request_info.url) == f"{server.url}/v2/orders"


async def test_a_default_content_type_makes_bytes_a_json_request(options):
    with ScriptedServer(site([(302, "/login")])) as server:
        async with manager_for(server.url, headers={"Content-Type": "application/json"}) as pool:
            assert await outcome(pool.post(PEER, "/orders", data=b"1", **options)) == "StatusError"


@pytest.mark.parametrize(
    ("of_pool", "of_call"),
    [({}, {"data": {"a": "1"}}), ({}, {"json": 1, "raise_for_status": False}), ({"compat": "v1.2"}, {"json": 1})],
    ids=["a form", "raise_for_status", "compat"],
)
async def test_an_html_page_may_be_the_result(options, of_pool, of_call):
    with ScriptedServer(site([(302, "/thanks")])) as server:
        async with manager_for(server.url, of_pool) as pool:
            assert await pool.post(PEER, "/orders", **of_call, **options) == '"page"'


@pytest.mark.parametrize(
    ("status", "location", "expected"),
    [
        (302, "{elsewhere}/orders?a=1", "StatusError"),
        (302, "/orders/", "page"),
        (302, "/orders", "page"),
        (302, "/orders?created=7", "page"),
        (302, "{elsewhere}/orders/7", "page"),
        (303, "{elsewhere}/orders", "page"),
    ],
)
async def test_only_a_302_to_the_same_path_elsewhere_is_a_move(options, status, location, expected):
    with (
        ScriptedServer(site([], "application/json")) as other,
        ScriptedServer(site([(status, location.format(elsewhere=other.url))], "application/json")) as server,
    ):
        async with manager_for(server.url) as pool:
            assert await outcome(pool.post(PEER, "/orders", json=1, **options)) == expected
