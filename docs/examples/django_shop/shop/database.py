"""Django looks after its connections only around requests. These helpers do that for tasks, handlers and hooks."""

import logging
from contextlib import asynccontextmanager, contextmanager

from asgiref.sync import sync_to_async
from django.db import InterfaceError, OperationalError, close_old_connections

from peercore.errors import RetryLater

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


# psycopg2 raises InterfaceError on a connection that an earlier query has found broken.
OUTAGE_ERRORS = (OperationalError, InterfaceError)


@contextmanager
def retry_during_outage():
    try:
        yield
    except OUTAGE_ERRORS as error:
        logger.warning("Waiting for the database: %r", error)
        raise RetryLater(2) from error
