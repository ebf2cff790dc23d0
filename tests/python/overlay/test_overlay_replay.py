"""The graft `replay_protection`: v1.2's results from `crypto`, without a scan of all nonces for each message."""

import copy
import logging
import math
import pickle
import random
import sys
import threading
from collections import OrderedDict
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from types import ModuleType, SimpleNamespace

import pytest
from stack_process import BASELINE, copy_stack, python, run_code

from peercore.overlay.replay import replacement

SOURCE = (BASELINE / "crypto.py").read_text()
KINDS = ("ReplayProtector", "CryptoManager")
NOW = 1_800_000_000.0


def load(source=SOURCE):
    module = ModuleType("crypto")
    exec(source, vars(module))
    return module


def crypto_at(clock, grafted=True):
    """Return a new module whose time is `clock.now`."""
    module = load()
    for kind in KINDS if grafted else ():
        getattr(module, kind)._cleanup_old_nonces = replacement(getattr(module, kind))
    module.time = SimpleNamespace(time=lambda: clock.now)
    module.logger = logging.Logger("silent", logging.ERROR)
    return module


@pytest.fixture
def clock():
    return SimpleNamespace(now=NOW)


@pytest.fixture
def protector(clock):
    return crypto_at(clock).ReplayProtector(60)


# -- the same results

CALLS = {
    "ReplayProtector": [
        *(f"it.{name}(nonce, time)" for name in ("is_replay", "record_nonce", "check_and_record", "is_valid")),
        "it.is_valid(nonce, text)",
    ],
    "CryptoManager": ["it.check_and_record_nonce(nonce, time)"],
}
EDITS = [
    "it._cleanup_old_nonces()",
    "it._nonce_timestamps[nonce] = time",
    "it._nonce_timestamps.update({nonce: time}, other=time)",
    "it._nonce_timestamps.setdefault(nonce, time)",
    "it._nonce_timestamps |= {nonce: time}",
    "it._nonce_timestamps.pop(nonce, None)",
    "del it._nonce_timestamps[nonce]",
    "it._nonce_timestamps.popitem()",
    "it._seen_nonces.add(nonce)",
    "it._seen_nonces.discard(nonce)",
    "held[nonce] = time",
]
UPHEAVALS = [
    "it.max_age_seconds = crypto.REPLAY_WINDOW_SECONDS = window",
    "it._nonce_timestamps.clear()",
    "it._seen_nonces.clear()",
    "it._seen_nonces, it._nonce_timestamps = set(), {}",
    "it._nonce_timestamps = dict(it._nonce_timestamps)",
    "it._nonce_timestamps = held = dict(it._nonce_timestamps)",
    "it._nonce_timestamps = OrderedDict(it._nonce_timestamps)",
    "held = it._nonce_timestamps",
    "held = {}",
    "it, other = other, it",
    "other = copy.copy(it)",
    "other = copy.deepcopy(it)",
    "vars(it).update(pickle.loads(pickle.dumps(vars(it))))",
    "it._nonce_timestamps['bad'] = text; it._cleanup_old_nonces()",
    *["it._nonce_timestamps.pop('bad', None)"] * 12,
]


def outcome(step, scope):
    try:
        result = eval(step, scope) if step.startswith("it.") and "=" not in step else exec(step, scope)
    except (KeyError, TypeError) as error:
        result = type(error)
    # As text, because NaN is not equal to itself.
    return repr([result, *(list(scope[name]._nonce_timestamps.items()) for name in ("it", "other"))])


@pytest.mark.sampled(5)
@pytest.mark.integration
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(10))
def test_random_operations_give_v1_2s_results(kind, seed, clock):
    chance, scopes = random.Random(seed), []
    for grafted in (False, True):
        crypto = crypto_at(clock, grafted)
        it, other = getattr(crypto, kind)(60), getattr(crypto, kind)(60)
        tools = {"copy": copy, "pickle": pickle, "OrderedDict": OrderedDict}
        scopes.append({"crypto": crypto, "it": it, "other": other, "held": {}, **tools})
    for number in range(1500):
        clock.now += chance.choices([0, 0.5, 1, 70, -70, 400], [30, 30, 30, 1, 1, 0.3])[0]
        near = clock.now + chance.randint(-140, 140) / 2  # in halves, so that times tie and fall on the window's edge
        odd = chance.choice([math.nan, math.inf, -math.inf, int(near), near + 500])
        values = {
            "nonce": chance.choice([None, 7, *map(str, range(60))]),
            "time": odd if chance.random() < 0.1 else near,
            "text": chance.choice([datetime.fromtimestamp(near, UTC).isoformat(), "yesterday"]),
            "window": chance.choice([0, 5, 60, 300.5, math.inf]),
        }
        step = chance.choice(chance.choices([CALLS[kind], EDITS, UPHEAVALS], [15, 4, 1])[0])
        theirs, ours = (outcome(step, scope.update(values) or scope) for scope in scopes)
        assert ours == theirs, (number, step)
        assert scopes[1]["it"]._seen_nonces == scopes[0]["it"]._seen_nonces, (number, step)


def test_a_message_touches_few_of_the_remembered_times(protector, clock):
    touched = []

    class Time(float):
        def __rsub__(self, now):
            touched.append(self)
            return now - float(self)

    for number in range(4000):
        clock.now += 0.06
        assert protector.is_valid(number, Time(clock.now - number % 7)) == (True, None)
    assert 900 < len(protector._seen_nonces) < 1000
    assert len(touched) < 4 * 4000


@pytest.mark.parametrize("step", ["record_nonce", "clear", "no cleaning"])
def test_outdated_times_do_not_pile_up(step, protector):
    protector.record_nonce("first", NOW)
    times = protector._nonce_timestamps
    for number in range(1000):
        if step == "clear":
            times.clear()
        if step == "no cleaning":  # as after uninstall()
            times["same"] = NOW + number
        else:
            protector.record_nonce(number if step == "clear" else "same", NOW + number)
        assert len(times.heap or ()) < 100


def test_a_pickle_does_not_need_peercore(protector):
    protector.record_nonce("a", NOW)
    assert b"peercore" not in pickle.dumps(vars(protector))


def test_threads_forget_no_nonce_early_and_every_nonce_in_the_end(protector, clock):
    start = threading.Barrier(4)

    def receive(thread):
        start.wait()
        for number in range(2000):
            protector.record_nonce((thread, number, "old"), NOW - 61)
            assert protector.check_and_record((thread, number), NOW - number % 60)

    protector.record_nonce("first", NOW - 61)
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(receive, range(4)))
    finally:
        sys.setswitchinterval(interval)
    expected = {(thread, number) for thread in range(4) for number in range(2000)}
    assert protector._seen_nonces == protector._nonce_timestamps.keys() == expected
    clock.now += 61
    protector._cleanup_old_nonces()
    assert (protector._seen_nonces, protector._nonce_timestamps) == (set(), {})


# -- classes that are not v1.2's

DELETE = "            del self._nonce_timestamps[nonce]\n"
LIMIT = "        if len(self._seen_nonces) > 100_000:\n            self._seen_nonces.pop()\n"


@pytest.mark.parametrize(
    ("kind", "old", "new", "reason"),
    [
        (KINDS[0], DELETE, DELETE + LIMIT, "uses 100000"),
        (KINDS[0], DELETE, DELETE + "            self.on_expiry(nonce)\n", "uses on_expiry"),
        (KINDS[0], "now - then > self.max_age_seconds", "now - then >= self.max_age_seconds", "remembers other"),
        (KINDS[0], "now - then > self.max_age_seconds", "now - then > 2 * self.max_age_seconds", "uses 2"),
        (KINDS[0], "            self._seen_nonces.discard(nonce)\n", "", "remembers other"),
        (KINDS[0], "[nonce] = timestamp", "[nonce] = time.time()", "remembers other"),
        (KINDS[0], "[nonce] = timestamp", "[nonce] = 1 / 0", "division by zero"),
        (KINDS[0], '"Replay detected"', '"No"', "does not return"),
        (KINDS[0], "def _cleanup_old_nonces(self)", "def _cleanup_old_nonces(self, now=None)", "takes arguments"),
        (KINDS[0], "def _cleanup_old_nonces", "def _sweep", "no plain method _cleanup_old_nonces"),
        (KINDS[0], "    def __init__", "    __slots__ = ()\n    def __init__", "restricts its attributes"),
        (KINDS[1], "then > REPLAY_WINDOW_SECONDS", "then > TIMESTAMP_TOLERANCE_SECONDS", "uses TIMESTAMP"),
        (KINDS[1], "[nonce] = now", "[nonce] = timestamp", "remembers other"),
        (KINDS[1], "time.time()\n        if abs", "time.monotonic()\n        if abs", "does not return"),
    ],
)
def test_a_class_that_differs_is_left_alone_with_a_warning(kind, old, new, reason, caplog):
    crypto = load(SOURCE.replace(old, new, 1))
    assert [each for each in KINDS if replacement(getattr(crypto, each)) is None] == [kind]
    (message,) = caplog.messages
    assert f"leaves crypto.{kind} unchanged" in message
    assert reason in message


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (DELETE, DELETE + "        if len(expired) > 0:\n            logger.debug(f'{len(expired)} expired')\n"),
        ("del self._nonce_timestamps[nonce]", "self._nonce_timestamps.pop(nonce, None)"),
        ("self.entity_id = entity_id", "raise SystemExit('no key')"),
    ],
)
def test_the_check_allows_other_wording_runs_no_constructor_and_logs_nothing(old, new, caplog):
    crypto = load(SOURCE.replace(old, new))
    with caplog.at_level(logging.DEBUG):
        assert all(replacement(getattr(crypto, kind)) for kind in KINDS)
    assert caplog.messages == []


# -- in the overlay

CHECK = """
        import importlib, os, sys, time, peercore
        def grafted(module):
            classes = module.ReplayProtector, module.CryptoManager
            return [hasattr(each._cleanup_old_nonces, "__wrapped__") for each in classes]
"""


@pytest.fixture
def both(tmp_path):
    stack = copy_stack(tmp_path)
    return [stack, stack / "services"]


@pytest.mark.integration
@pytest.mark.parametrize("name", ["services.crypto", "crypto"])
@pytest.mark.parametrize("arguments", [(), ("all",), ("replay_protection",)])
def test_it_is_part_of_all_and_survives_a_reload(name, arguments, both):
    code = f"""{CHECK}
        peercore.install(*{arguments})
        assert "peercore.overlay.replay" not in sys.modules
        crypto = importlib.import_module({name!r})
        assert grafted(crypto) == grafted(importlib.reload(crypto)) == [True, True]
        assert peercore.installed()["replay_protection"] == ("services.crypto", "crypto")
        assert "peercore._core" not in sys.modules
        peercore.uninstall()
        assert grafted(crypto) == [False, False]
    """
    run_code(code, path=both)


@pytest.mark.parametrize("name", ["services.crypto", "crypto"])
def test_it_comes_and_goes_under_an_existing_protector_and_replaces_one_method(name, both):
    code = f"""{CHECK}
        crypto = importlib.import_module({name!r})
        before, protector, now = dict(vars(crypto.ReplayProtector)), crypto.ReplayProtector(60), time.time()
        protector.record_nonce("before", now)
        protector._nonce_timestamps["expired"] = 0
        peercore.install()
        peercore.install(force=True)
        changed = [key for key, value in vars(crypto.ReplayProtector).items() if before.get(key, 0) is not value]
        assert changed == ["_cleanup_old_nonces"]
        assert protector.check_and_record("during", now) and protector.is_replay("before", now)
        peercore.uninstall("replay_protection")
        assert vars(crypto.ReplayProtector) == before
        assert protector.check_and_record("after", now)
        assert list(protector._nonce_timestamps) == ["before", "during", "after"]
    """
    run_code(code, path=both)


@pytest.mark.parametrize("late", [False, True])
def test_one_class_is_changed_while_the_other_is_warned_of_once(late, both):
    (both[1] / "crypto.py").write_text(SOURCE.replace(DELETE, DELETE + LIMIT, 1))
    code = f"""if True:{CHECK}
        if {late}:
            import crypto
        peercore.install()
        import crypto
        peercore.install()
        assert grafted(crypto) == [False, True] and "crypto" in peercore.installed()["replay_protection"]
    """
    done = python("-c", code, path=both)
    assert (done.returncode, done.stderr.count("\n")) == (0, 1), done.stderr
    assert "leaves crypto.ReplayProtector unchanged" in done.stderr


def test_unrelated_modules_are_left_alone_in_silence(both, tmp_path):
    (tmp_path / "crypto.py").write_text(SOURCE)
    (both[1] / "crypto.py").write_text("class CryptoManager: ...\nReplayProtector = None\n")
    code = f"""{CHECK}
        peercore.install()
        import crypto, services.crypto
        assert grafted(crypto) == [False, False] and "replay_protection" not in peercore.installed()
        for entry in (None, object()):
            sys.modules["services.crypto"] = entry
            peercore.install(force=True)
    """
    run_code(code, path=[tmp_path, both[0]])


def test_a_child_records_nonces_though_a_thread_was_cleaning_at_the_fork(both):
    code = f"""{CHECK}
        import signal, threading, warnings
        warnings.simplefilter("ignore", DeprecationWarning)  # about a fork with threads
        peercore.install()
        import crypto
        thread = threading.Thread(target=sys.modules["peercore.overlay.replay"]._lock.acquire)
        thread.start()
        thread.join()
        if (child := os.fork()) == 0:
            signal.alarm(60)
            os._exit(0 if crypto.ReplayProtector().check_and_record("a", time.time()) else 1)
        assert os.waitpid(child, 0)[1] == 0
    """
    run_code(code, path=both)
