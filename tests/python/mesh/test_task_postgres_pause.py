"""The server ends the transaction of a member that stands still, and the member does it again."""

import time

import pytest

from peercore.mesh.tasks.store import postgres


@pytest.mark.slow
async def test_a_transaction_that_a_pause_has_ended_is_repeated(queue_url, monkeypatch):
    store, translated, pauses = postgres.Postgres(queue_url), postgres._translated, [1.5]

    def translate_after_a_pause(sql, *rest):
        if "count" in sql and pauses:
            time.sleep(pauses.pop())
        return translated(sql, *rest)

    try:
        await store.run(("CREATE TABLE marks (mark integer)", ()))
        monkeypatch.setattr(postgres, "_IDLE_MS", 500)
        monkeypatch.setattr(postgres, "_translated", translate_after_a_pause)
        assert await store.run(("INSERT INTO marks VALUES (1)", ()), ("SELECT count(*) FROM marks", ())) == [(1,)]
        assert store.connections > 1
    finally:
        await store.close()
