"""A plug-in for pytest that prints fewer dots. One for each quick test would fill hundreds of lines."""

import itertools

import pytest

TESTS_PER_DOT = 25
_passed = itertools.count()


@pytest.hookimpl(wrapper=True)
def pytest_report_teststatus():
    category, letter, word = yield
    if category == "passed" and next(_passed) % TESTS_PER_DOT:
        letter = ""
    return category, letter, word
