"""Alembic compares only the default schema, so it never proposes to drop the queue's tables."""

from alembic import context
from sqlalchemy import create_engine

from models import DATABASE_URL, Base

with create_engine(DATABASE_URL).connect() as connection:
    context.configure(connection, target_metadata=Base.metadata)
    with context.begin_transaction():
        context.run_migrations()
