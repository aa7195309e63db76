"""The errors for a container's description that a host cannot carry out."""

from __future__ import annotations


class UnusableTemplate(ValueError):
    """The task cannot be made into a container on this host; the text says what to do."""


class BadVolume(UnusableTemplate):
    """What was asked of a volume is impossible; the text says what to do."""
