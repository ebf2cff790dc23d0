from collections.abc import AsyncIterator
from pathlib import Path

import connection_pool_sides
import message_queue_sides
import message_router_sides
import multi_hop_sides
import offline_queue_sides
import pytest
import pytest_asyncio
import rate_limiter_sides
import registry_sides
from hop_nodes import hop_fast_path  # noqa: F401


@pytest.fixture(params=rate_limiter_sides.SIDES)
def rate_limiter(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> rate_limiter_sides.Side:
    """The v1.2 baseline, the native limiter, and the native one told to behave as v1.2: the same test runs on each."""
    made = rate_limiter_sides.side(request.param)
    monkeypatch.setattr(made.module, "_default_limiter", None)
    monkeypatch.setattr(made.module, "_endpoint_limiter", None)
    return made


@pytest_asyncio.fixture(params=offline_queue_sides.SIDES)
async def offline_queue(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[offline_queue_sides.Side]:
    """The v1.2 baseline, the native queue, and the native one told to behave as v1.2: the same test runs on each."""
    made = offline_queue_sides.side(request.param, tmp_path)
    yield made
    await made.close()


@pytest.fixture(params=message_queue_sides.SIDES)
def message_queue(request: pytest.FixtureRequest) -> message_queue_sides.Side:
    """The v1.2 baseline, the native in-memory queue, and the native one told to behave as v1.2."""
    return message_queue_sides.side(request.param)


@pytest.fixture(params=registry_sides.SIDES)
def registry(request: pytest.FixtureRequest, tmp_path: Path) -> registry_sides.Side:
    """The v1.2 baseline, the native registries, and the native ones told to behave as v1.2."""
    return registry_sides.Side(request.param, tmp_path)


@pytest_asyncio.fixture(params=connection_pool_sides.SIDES)
async def connection_pool(request: pytest.FixtureRequest) -> AsyncIterator[connection_pool_sides.Side]:
    """The v1.2 baseline, the native connection pool, and the native one told to behave as v1.2."""
    made = connection_pool_sides.side(request.param)
    yield made
    await made.close()


@pytest.fixture(params=message_router_sides.SIDES)
def message_router(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> message_router_sides.Side:
    """The v1.2 baseline, the native router, and the native one told to behave as v1.2."""
    monkeypatch.chdir(tmp_path)  # v1.2's registry makes its folder there
    return message_router_sides.side(request.param)


@pytest.fixture(params=multi_hop_sides.SIDES)
def multi_hop(request: pytest.FixtureRequest) -> multi_hop_sides.Side:
    """The v1.2 baseline, the native multi-hop router, and the native one told to behave as v1.2."""
    return multi_hop_sides.side(request.param)
