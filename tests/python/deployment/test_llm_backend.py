"""docs/examples/llm_backend under uvicorn, while the model API and the billing service fail."""

import json
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import pytest
from deployments import Deployment
from waiting import SAFETY_S

from benchmarks import servers

pytestmark = pytest.mark.slow

READY = "Uvicorn running on"
PROMPT = "one two"
MAX_TOKENS = 10
TOKENS_RESERVED = len(PROMPT) + MAX_TOKENS
TOKENS_USED = 4


class FakeApi:
    def __init__(self, deployment, name):
        port = servers.free_port()
        self.url = f"http://127.0.0.1:{port}"
        self.client = deployment.client
        self.program = deployment.start(name, *uvicorn("fake_api:app", port), ready=READY)

    def events(self, kind):
        complete_lines = self.program.log.split("\n")[:-1]
        reported = [json.loads(line) for line in complete_lines if line.startswith("{")]
        return [each for each in reported if each["event"] == kind]

    @contextmanager
    def failing(self, fault):
        self.client.put(f"{self.url}/fault/{fault}").raise_for_status()
        yield
        self.client.put(f"{self.url}/fault/none").raise_for_status()


class Backend(Deployment):
    def __init__(self, folder):
        super().__init__("llm_backend", folder)
        self.client = self.enter_context(httpx.Client(base_url=f"http://127.0.0.1:{self.port}", timeout=SAFETY_S))
        self.answered_ids = set()

    def start_all(self, **settings):
        self.model = FakeApi(self, "model")
        self.billing = FakeApi(self, "billing")
        settings |= {"MODEL_URL": self.model.url, "MODEL_API_KEY": "example-key", "WEBHOOK_URL": self.billing.url}
        self.web = self.start("web", *uvicorn("app:app", self.port), ready=READY, **settings)

    def open_stream(self, user):
        question = {"prompt": PROMPT, "max_tokens": MAX_TOKENS}
        return self.client.stream("POST", "/chat", json=question, headers={"X-User": user, "Connection": "close"})

    def ask(self, user):
        """Return "answered", "interrupted", or the status of a rejection."""
        with self.open_stream(user) as response:
            body = response.read()
        if response.status_code != 200:
            return response.status_code
        if b"event: error" in body:
            return "interrupted"
        assert body.startswith(b'data: {"text": "one"}\n\ndata: {"text": "two"}\n\n')
        assert body.endswith(b"data: [DONE]\n\n")
        self.answered_ids.add(response.headers["X-Request-Id"])
        return "answered"

    def ask_at_once(self, users):
        with ThreadPoolExecutor(len(users)) as threads:
            return list(threads.map(self.ask, users))

    def wait_for_all_webhooks(self):
        self.until(lambda: {each["id"] for each in self.billing.events("webhook")} == self.answered_ids)


def uvicorn(application, port):
    return ["-m", "uvicorn", application, "--port", str(port), "--no-access-log"]


@pytest.fixture
def backend(tmp_path):
    with Backend(tmp_path) as deployment:
        yield deployment
        assert "Traceback" not in deployment.web.log
        assert "example-key" not in deployment.web.log


def test_every_webhook_arrives_although_billing_fails_and_the_backend_restarts(backend):
    backend.start_all()
    users = [f"user {number}" for number in range(20)]

    for fault in ("429", "503"):
        with backend.billing.failing(fault):
            assert set(backend.ask_at_once(users)) == {"answered"}
            backend.until(lambda fault=fault: len(backend.billing.events(fault)) >= 5)
        backend.wait_for_all_webhooks()

    backend.billing.program.kill()
    assert set(backend.ask_at_once(users)) == {"answered"}
    with backend.without(backend.web, signal.SIGINT):
        backend.billing.program.start()
    backend.wait_for_all_webhooks()
    assert len(backend.answered_ids) == 60


def test_a_user_gets_exactly_the_quota_although_the_model_fails(backend):
    backend.start_all(REQUESTS_PER_USER="5", MODEL_READ_TIMEOUT="3")
    model = backend.model

    with ThreadPoolExecutor() as threads, model.failing("503"):
        outcome = threads.submit(backend.ask, "ann")
        backend.until(lambda: model.events("503"))
    assert outcome.result() == "answered"  # a short outage only delays the answer

    with model.failing("stall"):
        assert backend.ask("ann") == "interrupted"

    # A request that the model never began is refunded.
    with model.failing("429"):
        assert backend.ask("ann") == 503
    model.program.kill()
    assert backend.ask_at_once(["ann"] * 2) == [503, 503]
    model.program.start()

    assert Counter(backend.ask_at_once(["ann"] * 10)) == {"answered": 3, 429: 7}
    assert backend.ask("ben") == "answered"
    backend.wait_for_all_webhooks()


def test_the_token_budget_is_used_up_but_never_exceeded_across_a_restart_and_a_redis_outage(backend):
    budget = 100
    redis = backend.enter_context(servers.redis())
    backend.start_all(TOKEN_BUDGET=str(budget), PEERCORE_LIMITER_STORE=redis.url)

    assert set(backend.ask_at_once(["ann", "ben"] * 15)) == {"answered", 429}
    backend.stop(backend.web, signal.SIGINT)
    backend.web.start()
    backend.until(lambda: backend.ask("cal") == 429)
    redis.kill()
    assert backend.ask("cal") == 429

    backend.wait_for_all_webhooks()
    assert budget - TOKENS_RESERVED < len(backend.answered_ids) * TOKENS_USED <= budget


def test_a_user_who_leaves_frees_the_connection_to_the_model(backend):
    backend.start_all(MODEL_READ_TIMEOUT="3600")
    users = 110  # more than the pool has connections

    with backend.model.failing("stall"):
        for number in range(users):
            with backend.open_stream(f"user {number}") as response:
                assert next(response.iter_lines()) == 'data: {"text": "one"}'
        backend.until(lambda: len(backend.model.events("stream closed")) == users)
    assert backend.ask("ann") == "answered"
