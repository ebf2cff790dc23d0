import datetime

from pydantic import BaseModel, Field


class Trip(BaseModel):
    city: str = Field(max_length=100)
    start: datetime.date
    days: int = Field(ge=1, le=30)


class Visit(BaseModel):
    place: str
    minutes: int


class Day(BaseModel):
    """The plan for one day, as far as the model has written it. It replaces an earlier one with the same date."""

    date: datetime.date
    visits: list[Visit]
