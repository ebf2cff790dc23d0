"""Fixtures of the tests with released members."""

import pytest
from meshes import meshes  # noqa: F401

from tests.python.release.team import Team


@pytest.fixture
async def team(tmp_path):
    """Members in processes, of which none may complain about what another has sent."""
    made = Team(tmp_path)
    yield made
    await made.kill()
    assert not made.complaints(), "".join(f"{log.name}:\n{log.read_text()}" for log in tmp_path.glob("*.log"))
