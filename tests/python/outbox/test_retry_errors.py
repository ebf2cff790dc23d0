"""RetryLater and DoNotRetry as values: their arguments, and pickling."""

import math
import pickle
from datetime import timedelta

import pytest

from peercore.errors import DoNotRetry, RetryLater, Undeliverable


@pytest.mark.parametrize("error", [RetryLater(2.5), RetryLater(seconds=3), DoNotRetry("gone"), Undeliverable()])
def test_they_survive_pickling(error):
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


@pytest.mark.parametrize(("given", "seconds"), [(2, 2), ("7", 7), (timedelta(minutes=1), 60), (-0.5, 0)])
def test_the_delay_is_converted_to_seconds(given, seconds):
    assert RetryLater(given).seconds == seconds
    assert str(RetryLater(given)) == f"retry in {seconds} s"


@pytest.mark.parametrize(("given", "error"), [(None, TypeError), ("busy", ValueError), (math.nan, ValueError)])
def test_a_delay_that_is_not_a_number_is_rejected(given, error):
    with pytest.raises(error, match="seconds must be a number"):
        RetryLater(given)


def test_undeliverable_is_a_do_not_retry():
    assert issubclass(Undeliverable, DoNotRetry)
