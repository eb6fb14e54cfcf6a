"""Parsers for the values of flags."""

from argparse import ArgumentTypeError


def natural(text: str) -> int:
    """Parses a whole number from 0."""
    if not text.isdecimal():
        raise ArgumentTypeError(f"expected a whole number, not `{text}`")
    return int(text)


def positive(text: str) -> int:
    """Parses a whole number from 1."""
    if natural(text) == 0:
        raise ArgumentTypeError("expected at least 1")
    return int(text)
