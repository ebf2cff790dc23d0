"""What is behind `ServiceRegistry` where threads, Ctrl-C and forks meet at the worst moment."""

import signal
import sys
import threading

import pytest
from stack_process import run_code

from peercore.base.marked_lock import MarkedLock
from peercore.registry.background_saves import others_on
from peercore.services.registry import ServiceRegistry


def test_registries_can_be_looked_for_while_other_threads_make_some(tmp_path):
    made = [ServiceRegistry(tmp_path / "x", auto_save=False)]

    def make_another(frame, event, argument):
        """At each line that goes through them, as a thread may."""
        if frame.f_globals["__name__"] in ("weakref", "_weakrefset"):
            made.append(ServiceRegistry(tmp_path / str(len(made)), auto_save=False))
        return make_another

    before = sys.gettrace()
    sys.settrace(make_another)
    try:
        found = others_on(tmp_path / "x" / "registry.json")
    finally:
        sys.settrace(before)
    assert len(found) == 1
    assert len(made) > 1


def test_who_is_interrupted_while_waiting_for_the_lock_is_not_inside():
    lock, release = MarkedLock(), threading.Event()
    taken = threading.Event()

    def hold():
        with lock:
            taken.set()
            release.wait()

    def interrupt(*_):
        raise KeyboardInterrupt

    thread = threading.Thread(target=hold)
    thread.start()
    taken.wait()
    before = signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        with pytest.raises(KeyboardInterrupt), lock:
            pass
    finally:
        signal.signal(signal.SIGALRM, before)
        release.set()
        thread.join()
    assert not lock.mine()
    with lock:
        assert lock.mine()


def test_a_child_forked_while_the_process_s_registry_is_made_makes_its_own(tmp_path):
    run_code(
        """
        import os, signal
        from peercore.services import registry
        registry._making.__enter__()  # as a thread that reads the file
        child = os.fork()
        if not child:
            signal.alarm(20)
            registry.get_registry()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        """,
        cwd=tmp_path,
    )
