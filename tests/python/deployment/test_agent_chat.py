"""docs/examples/agent_chat under uvicorn, on PostgreSQL."""

import asyncio
import json
import os
import signal
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from uuid import UUID, uuid4

import pytest
from browsers import browser_tab
from deployments import LOOPBACK, Deployment
from waiting import SAFETY_S

from benchmarks import servers

pytestmark = pytest.mark.slow

DRAFT = 'Draft: "Dear team, the release is ready." Reply "yes" to send it.'
SENT = "I have sent the email."


def echo(number, text):
    """Return the model's answer. Its number reveals a message that was lost or added twice."""
    return f'Message {number} was "{text}". I answer slowly, so that you can reload the page.'


class Chat(Deployment):
    def __init__(self, database, folder):
        environment = {"PGHOST": "127.0.0.1", "PGPORT": str(database.port), "PGUSER": "postgres"}
        super().__init__("agent_chat", folder, PYTHONPATH=f".:{Path(__file__).parent}", **environment)

    def open(self):
        self.run("agent.py")
        self.start_hub()
        self.worker = self.start_worker("worker")
        uvicorn = f"-m uvicorn web:app --workers 2 --port {self.port} --timeout-graceful-shutdown 1 --no-access-log"
        uvicorn += f" --timeout-worker-healthcheck {SAFETY_S}"
        self.web = self.start("web", *uvicorn.split(), ready="Application startup complete", count=2)

    def start_worker(self, name):
        command = f"-m peercore mesh worker faulty_agent --ephemeral --concurrency 8 --listen {LOOPBACK}"
        return self.start(name, *command.split(), ready='"addresses"')

    @contextmanager
    def stalled_model(self):
        (flag := self.worker.folder / "stall").touch()
        try:
            yield
        finally:
            flag.unlink()

    def say(self, conversation, text):
        """Send a message twice, like a client that has missed the response. Return the turn's path."""
        path, body = f"/turns/{uuid4()}", json.dumps({"conversation": str(conversation), "text": text})
        for _ in range(2):
            with self.request(path, body, {"Content-Type": "application/json"}) as response:
                assert response.status == 202
        return path

    def press_stop(self, turn):
        with self.request(f"{turn}/stop", "") as response:
            assert response.status == 204

    def events(self, turn, headers=None):
        with self.request(turn, headers=headers) as response:
            assert response.status == 200
            fields, pings = {}, 0
            for line in response:
                if line.startswith(b":"):
                    pings += 1
                    assert pings < 5, "the turn is stuck"  # Pings keep the socket from timing out.
                elif line.strip():
                    name, _, value = line.decode().strip().partition(": ")
                    fields[name] = json.loads(value) if name == "data" else value
                elif fields:
                    yield fields
                    fields = {}

    def answers(self, turns):
        return [list(self.events(turn))[-1]["data"] for turn in turns]


def check_stream(events, text):
    *tokens, answer = [event["data"] for event in events]
    assert [token["index"] for token in tokens] == list(range(len(tokens)))
    assert "".join(token["text"] for token in tokens) == answer == text


@pytest.fixture(scope="module")
def chat(tmp_path_factory):
    import psycopg  # here, so that the file can be collected without the extra `examples`

    with servers.postgres("--fsync=off", "--max_connections=50") as database:
        with psycopg.connect(database.url, autocommit=True) as connection:
            connection.execute("CREATE DATABASE chat")
        with Chat(database, tmp_path_factory.mktemp("chat")) as chat:
            chat.open()
            yield chat


def test_quick_messages_keep_their_order(chat):
    conversation = uuid4()
    with chat.stalled_model():
        turns = {number: chat.say(conversation, f"note {number}") for number in range(1, 13)}
    for number, turn in turns.items():
        check_stream(chat.events(turn), echo(number, f"note {number}"))


def test_a_turn_can_fail_at_every_checkpoint_write(chat):
    script = ["email", "yes", "email", "no", "yes"]
    conversations = [[chat.say(UUID(int=writes), text) for text in script] for writes in range(8)]
    for turns in conversations:
        assert chat.answers(turns) == [DRAFT, SENT, DRAFT, echo(4, "no"), echo(5, "yes")]
    retries = [chat.worker.log.count(f"Attempt 2 in {UUID(int=writes)}") for writes in range(8)]
    assert (retries[0], retries[-1]) == (len(script), 0), "the range must cover all writes of a turn"
    assert "Attempt 3" not in chat.worker.log


def test_stop_ends_one_turn_and_the_conversation_goes_on(chat):
    conversation = uuid4()
    with chat.stalled_model():
        running, queued, last = [chat.say(conversation, text) for text in "abc"]
        assert len(list(islice(events := chat.events(running), 3))) == 3
        chat.press_stop(queued)
        chat.press_stop(running)
        assert list(events) == list(chat.events(queued)) == [{"event": "answer", "data": "Stopped."}]
    check_stream(chat.events(last), echo(2, "c"))
    chat.press_stop(last)
    assert chat.answers([last]) == [echo(2, "c")]


@pytest.mark.parametrize("writes", range(8))
def test_the_message_after_a_stopped_approval_is_answered_and_sends_nothing(chat, writes):
    conversation = UUID(int=10 + writes)
    _, approval, last = [chat.say(conversation, text) for text in ("email", "YES", "hello")]
    assert any(event["data"]["text"] == "stuck" for event in chat.events(approval))
    sent = chat.worker.log.count("Sending")
    chat.press_stop(approval)
    assert 'was "hello"' in chat.answers([last])[0]
    assert chat.worker.log.count("Sending") == sent


def test_an_unknown_turn_and_a_malformed_cursor_are_rejected(chat):
    with chat.request(f"/turns/{uuid4()}") as response:
        assert response.status == 404
    with chat.request(chat.say(uuid4(), "hello"), headers={"Last-Event-ID": "nonsense"}) as response:
        assert response.status == 400


def test_a_rolling_deployment_loses_no_turn(chat):
    busy, paused = uuid4(), uuid4()
    check_stream(chat.events(draft := chat.say(paused, "email")), DRAFT)
    old_worker = chat.worker
    with chat.stalled_model():
        first, *queued = [chat.say(busy, text) for text in "abc"]
        seen = list(islice(chat.events(first), 2))
        chat.reload(chat.web)
        chat.worker = chat.start_worker("new worker")
        resumed = chat.events(first, {"Last-Event-ID": seen[-1]["id"]})
        seen.append(next(resumed))
        os.kill(old_worker.process_id, signal.SIGTERM)
    check_stream([*seen, *resumed], echo(1, "a"))
    chat.stop(old_worker, 0)  # It has had its signal, so this only waits.

    assert chat.answers([*queued, chat.say(paused, "yes")]) == [echo(2, "b"), echo(3, "c"), SENT]
    assert list(chat.events(draft)) == [{"event": "answer", "data": DRAFT}]  # Its tokens were on the old worker.


def test_a_killed_worker_loses_no_turn(chat):
    conversation = uuid4()
    with chat.stalled_model():
        first, *queued = [chat.say(conversation, text) for text in "abc"]
        events = chat.events(first)
        assert [event["data"]["text"] for event in islice(events, 3)] == ["Message ", "1 ", "was "]
        chat.worker.kill()
    chat.worker.start()
    check_stream(events, echo(1, "a"))
    assert chat.answers(queued) == [echo(2, "b"), echo(3, "c")]


@pytest.mark.outside
async def test_a_reload_during_an_answer_shows_the_whole_text(chat, tmp_path):
    streaming, finished = ".answer[aria-busy=true]", ".answer[aria-busy=false]"

    async def visit(path):
        await tab.run("window.isOld = true")  # The old page outlives the command that replaces it.
        await tab.command("Page.navigate", url=f"http://127.0.0.1:{chat.port}{path}")
        async with asyncio.timeout(SAFETY_S):
            while await tab.run("window.isOld || document.readyState !== 'complete'"):
                await asyncio.sleep(0.02)

    async def say(text):
        await tab.run(f"$('input').value = {text!r}; $('button').click()")

    async with browser_tab(tmp_path) as tab:
        await visit("/")
        with chat.stalled_model():
            await say("<b>hello</b>")
            await say("Write an email")
            await tab.shows(streaming, "Message 1 was ")
            await visit("/")
            await tab.shows(streaming, "Message 1 was ")
        await tab.shows(finished, DRAFT)
        await say("yes")
        await tab.shows(finished, SENT)

        # This answer ends while the page is closed, and its tokens disappear with the worker.
        with chat.stalled_model():
            await say("Thanks")
            await tab.shows(streaming, "Message 4 was ")
            await visit("/elsewhere")
        with chat.without(chat.worker):
            await visit("/")
            await tab.shows(finished, echo(4, "Thanks"))

        with chat.stalled_model():
            await say("Never mind")
            await tab.shows(streaming, "Message 5 was ")
            await tab.run("$('[name=stop]').click()")
            await tab.shows(finished, "Stopped.")

        answers = await tab.run("$$('.answer').map((each) => each.textContent)")
        assert answers == [echo(1, "<b>hello</b>"), DRAFT, SENT, echo(4, "Thanks"), "Stopped."]
        assert tab.seen("Runtime.exceptionThrown") == []
