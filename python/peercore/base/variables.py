"""Cleans up the values of environment variables that were set without a shell to remove their quotes."""

from __future__ import annotations


def unquoted(text: str) -> str:
    """Return a value without surrounding blanks and quotes, which Docker's --env-file and cmd.exe leave in it."""
    text = text.strip()
    is_quoted = text[:1] in ("'", '"') and text.find(text[0], 1) == len(text) - 1
    return text[1:-1] if is_quoted else text
