"""What `agent connect` restores, repeats and fails when the session with its agent is lost."""

import random
from collections import Counter
from contextlib import suppress

import pytest
from agent_mesh import damaged

from peercore.agents import RpcError, rpc
from peercore.agents.host_session import MAX_WAIT_S, HostSession

pytestmark = pytest.mark.integration

SUBSCRIPTION = {"_meta": {"io.modelcontextprotocol/subscriptionId": "l"}}
LISTEN = {"id": "l", "method": "subscriptions/listen", "params": {"notifications": {"toolsListChanged": True}}}
ACKNOWLEDGED = {"method": "notifications/subscriptions/acknowledged", "params": SUBSCRIPTION}


class Ends(HostSession):
    """A session with an open agent, which takes and gives messages as dicts."""

    def __init__(self):
        super().__init__()
        self.on_open()

    def host_says(self, **message):
        self.from_host(rpc.encode(message), 0.0)

    def agent_says(self, **message):
        self.from_agent(rpc.encode(message))

    def agent_gets(self):
        return [rpc.decode(data) for data in iter(self.take_next, None)]

    def host_gets(self):
        return [rpc.decode(self.to_host.popleft()) for _ in range(len(self.to_host))]

    def complete(self, method, result=None, **params):
        self.host_says(id=0, method=method, params=params)
        self.agent_gets()
        self.agent_says(id=0, result=result or {})
        self.host_gets()

    def restart(self):
        self.on_loss("lost", 0.0)
        self.on_open()


def methods(messages):
    return [message["method"] for message in messages]


def test_a_new_session_gets_the_hosts_setup_before_its_requests():
    ends = Ends()
    ends.complete("initialize", {"protocolVersion": "agreed", "capabilities": {"tools": {}}}, protocolVersion="asked")
    ends.complete("logging/setLevel", level="debug")
    for method, uri in (("subscribe", "kept"), ("subscribe", "dropped"), ("unsubscribe", "dropped")):
        ends.complete(f"resources/{method}", uri=uri)
    ends.restart()
    ends.host_says(id=1, method="tools/call")
    got = []
    for _ in range(3):
        got += ends.agent_gets()
        ends.agent_says(id=got[-1]["id"], result={})
    assert [(message["method"], message.get("params")) for message in got + ends.agent_gets()] == [
        ("initialize", {"protocolVersion": "agreed"}),
        ("notifications/initialized", None),
        ("logging/setLevel", {"level": "debug"}),
        ("resources/subscribe", {"uri": "kept"}),
        ("tools/call", None),
    ]
    assert methods(ends.host_gets()) == ["notifications/tools/list_changed", "notifications/resources/updated"]


def test_a_refused_handshake_is_the_cause_that_waiting_requests_get():
    ends = Ends()
    ends.complete("initialize")
    ends.restart()
    ends.host_says(id=1, method="m")
    with pytest.raises(RpcError, match="locked") as raised:
        ends.agent_says(id=ends.agent_gets()[0]["id"], error={"code": 1, "message": "the database is locked"})
    ends.on_loss(str(raised.value), 1.0)
    ends.expire(MAX_WAIT_S - 1)
    assert ends.host_gets() == []
    ends.expire(MAX_WAIT_S)
    (response,) = ends.host_gets()
    assert ("locked" in response["error"]["message"], response["error"]["data"]) == (True, {"may_have_run": False})


def test_a_subscription_of_the_stateless_protocol_goes_on():
    ends = Ends()
    ends.host_says(**LISTEN)
    for expected in (ACKNOWLEDGED["method"], "notifications/tools/list_changed"):
        assert ends.agent_gets() == [LISTEN]
        ends.agent_says(**ACKNOWLEDGED)
        assert methods(ends.host_gets()) == [expected]
        ends.restart()
    ends.agent_gets()
    ends.end_input()
    assert ends.is_done()


def test_a_new_process_does_not_get_the_response_to_its_predecessors_question():
    ends = Ends()
    ends.agent_says(id=0, method="elicitation/create")
    ends.restart()
    ends.agent_says(id=0, method="elicitation/create")
    old, cancellation, new = ends.host_gets()
    assert cancellation["params"]["requestId"] == old["id"] != new["id"]
    ends.host_says(id=old["id"], result="old")
    ends.host_says(id=new["id"], result="new")
    assert ends.agent_gets() == [{"id": 0, "result": "new"}]


@pytest.mark.parametrize(("sent", "given"), [(0, 0), (0, "0"), ("0", 0)])
def test_a_hosts_cancellation_and_response_reach_the_agent_with_the_id_as_it_was_sent(sent, given):
    ends = Ends()
    ends.host_says(id=sent, method="m")
    ends.agent_gets()
    ends.agent_says(id=sent, method="roots/list")
    ends.host_says(id=given, result={})
    ends.host_says(method="notifications/cancelled", params={"requestId": given})
    response, cancellation = ends.agent_gets()
    assert (response["id"], cancellation["params"]["requestId"], ends.unanswered) == (sent, sent, 0)


@pytest.mark.parametrize("given", [1, "1"])
def test_a_request_that_is_cancelled_while_it_waits_is_never_sent(given):
    ends = Ends()
    ends.on_loss("lost", 0.0)
    ends.host_says(id=1, method="m")
    ends.host_says(method="notifications/cancelled", params={"requestId": given})
    ends.on_open()
    assert (ends.agent_gets(), ends.host_gets(), ends.unanswered) == ([], [], 0)


def test_the_agent_does_not_wait_for_a_host_whose_input_has_ended():
    ends = Ends()
    ends.agent_says(id=1, method="roots/list")
    ends.end_input()
    ends.agent_says(id=2, method="roots/list")
    assert [(each["id"], "error" in each) for each in ends.agent_gets()] == [(1, True), (2, True)]


def test_a_request_that_cannot_be_sent_is_refused_under_its_id():
    ends = Ends()
    for data in (b'{"id": 1, "method": "caf\xe9"}', b'{"id": 2, "method": "%s"}' % (b"x" * (16 << 20)), b"{"):
        ends.from_host(data, 0.0)
    assert [(each["id"], each["error"]["code"]) for each in ends.host_gets()] == [
        (1, -32700),
        (2, -32600),
        (None, -32700),
    ]
    assert ends.agent_gets() == []


@pytest.mark.parametrize("seed", range(10))
def test_each_request_ends_once_and_says_truly_whether_it_was_sent(seed):
    ends, choose, now = Ends(), random.Random(seed), 0.0
    asked, sent, running, is_open = [], [], [], True
    for number in range(500):
        match choose.choice(["ask", "ask", "send", "respond", "link", "time"]):
            case "ask":
                ends.from_host(rpc.encode({"id": number, "method": "m"}), now)
                asked.append(number)
            case "send" if is_open and (data := ends.take_next()):
                sent.append(rpc.decode(data)["id"])
                running.append(sent[-1])
            case "respond" if running:
                ends.agent_says(id=running.pop(choose.randrange(len(running))), result=None)
            case "link":
                ends.on_loss("lost", now) if is_open else ends.on_open()
                running, is_open = [], not is_open
            case "time":
                ends.expire(now := now + choose.uniform(0, MAX_WAIT_S))
    ends.on_loss("lost", now)
    ends.expire(now + MAX_WAIT_S)
    responses = ends.host_gets()
    assert Counter(response["id"] for response in responses) == Counter(asked)
    may_have_run = [each["id"] for each in responses if "result" in each or each["error"]["data"]["may_have_run"]]
    assert sorted(may_have_run) == sent


@pytest.mark.parametrize("seed", range(10))
def test_damaged_messages_from_either_end_break_nothing(seed):
    ends, choose = Ends(), random.Random(seed)
    samples = [
        LISTEN,
        ACKNOWLEDGED,
        {"id": 1, "method": "initialize", "params": {"protocolVersion": "v"}},
        {"id": 1, "method": "resources/subscribe", "params": {"uri": "u"}},
        {"id": 1, "result": {"protocolVersion": "v", "capabilities": {"tools": {}}}},
        {"id": 1, "error": {"code": 1, "message": "m", "data": {"may_have_run": False}}},
        {"method": "notifications/cancelled", "params": {"requestId": 1}},
    ]
    for _ in range(2000):
        data = damaged(choose.choice(samples), choose)
        if choose.random() < 0.5:
            ends.from_host(data, 0.0)
            made = list(ends.to_host)
        else:
            with suppress(RpcError):
                ends.from_agent(data)
            made = [each for each in ends.to_host if each is not data]
        assert all(rpc.salvage(each) for each in [*made, *iter(ends.take_next, None)])
        ends.to_host.clear()
        if choose.random() < 0.05:
            ends.restart()
    ends.end_input()
    ends.on_loss("lost", 0.0)
    ends.expire(MAX_WAIT_S)
    assert ends.is_done()
