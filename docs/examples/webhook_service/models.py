"""The application's tables, which Alembic manages. The queue manages its own, in another schema."""

import os

from sqlalchemy import false, make_url
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

DATABASE_URL = make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql+psycopg")


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)
    url: Mapped[str]
    key: Mapped[bytes]  # signs this customer's webhooks
    is_gone: Mapped[bool] = mapped_column(server_default=false())  # `url` has responded with 410


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int]
    is_paid: Mapped[bool] = mapped_column(default=False)
