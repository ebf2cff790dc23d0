"""Django looks after its connections only around requests. These helpers do that for tasks, handlers and hooks."""

import logging
from contextlib import asynccontextmanager, contextmanager

import tenacity
from asgiref.sync import sync_to_async
from django.db import OperationalError, close_old_connections

logger = logging.getLogger(__name__)


@contextmanager
def fresh_connections():
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()


@asynccontextmanager
async def fresh_async_connections():
    await sync_to_async(close_old_connections)()  # on the thread that runs the async ORM's queries
    try:
        yield
    finally:
        await sync_to_async(close_old_connections)()


retry_during_outage = tenacity.retry(
    retry=tenacity.retry_if_exception_type(OperationalError),
    wait=tenacity.wait_exponential(max=5),
    before_sleep=tenacity.before_sleep_log(logger, logging.WARNING),
)
