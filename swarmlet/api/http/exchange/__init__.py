"""Forwards to swarmlet.http.exchange until its last importers have been changed."""

from swarmlet.http.exchange import *  # noqa: F403
