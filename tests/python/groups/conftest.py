"""Starts members, and stops them after the test."""

import asyncio

import pytest

from tests.python.groups.members import Member


@pytest.fixture
async def start():
    members = []

    async def start(*arguments, **options):
        members.append(Member(*arguments, **options))
        return await members[-1].start()

    yield start
    await asyncio.gather(*(member.stop() for member in members))
