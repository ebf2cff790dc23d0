"""Record which customers' endpoints have responded with 410."""

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    op.add_column("customers", sa.Column("is_gone", sa.Boolean, nullable=False, server_default=sa.false()))
