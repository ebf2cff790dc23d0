"""A plug-in for pytest that leaves most cases of a test with the marker `sampled` to the release check.

The sample has every value of every parameter, or else the number of cases that the marker gives. The other cases get
the marker `extended`.
"""

from collections import Counter, defaultdict

import pytest


def sample(cases, count=None):
    """Return the indices of a sample of cases. Each case is a dict from a parameter's name to its value."""
    # pytest passes the same object in each case that has a value, and values need not be hashable.
    values = [{(name, id(value)) for name, value in case.items()} for case in cases]
    uses = Counter(dict.fromkeys(set().union(*values), 0))
    chosen = []
    while len(chosen) < min(count, len(cases)) if count else 0 in uses.values():
        left = [index for index in range(len(cases)) if index not in chosen]
        chosen.append(min(left, key=lambda index: sorted(uses[each] for each in values[index])))
        uses.update(values[chosen[-1]])
    return chosen


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(items):
    tests = defaultdict(list)
    for item in items:
        if item.get_closest_marker("sampled") and not item.get_closest_marker("soak"):
            tests[item.parent, item.originalname].append(item)
    for cases in tests.values():
        chosen = sample([each.callspec.params for each in cases], *cases[0].get_closest_marker("sampled").args)
        for index, item in enumerate(cases):
            if index not in chosen:
                item.add_marker("extended")
