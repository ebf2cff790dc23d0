"""PEERCORE_BARE as people type it."""

import pytest

from peercore.overlay.children import choice


@pytest.mark.parametrize(
    ("typed", "bare"), [("0", False), ("False", False), (" off", False), ("yes", True), ("", True)]
)
def test_the_usual_words_for_yes_and_no_are_understood(typed, bare):
    assert choice({"PEERCORE_MODULES": "all", "PEERCORE_BARE": typed}) == ((), bare)


def test_another_word_is_refused():
    with pytest.raises(ValueError, match=r"PEERCORE_BARE must be .* got 'nope'"):
        choice({"PEERCORE_MODULES": "all", "PEERCORE_BARE": "nope"})
