"""Where the wanted revision of a followed stack comes from."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import field
from pathlib import Path
from typing import Protocol

from swarmlet.client.sync import Client, ClientError
from swarmlet.stack.compose.translate import Stack
from swarmlet.util.records import dataclass


class SourceError(ClientError):
    """A source cannot be reached, or what it has cannot be used. The text has no credentials."""


@dataclass(frozen=True, kw_only=True)
class Wanted:
    """The revision that a source wants. Its functions are called only if it is to be deployed."""

    #: The same ID always means the same stack.
    id: str
    #: Returns the translated stack. One without objects removes all of them. Raises SourceError.
    read: Callable[[], Stack]
    #: Brings the stack's images to one node of the swarm, unless the nodes can ask a registry.
    #: It is called before their tags are resolved. Raises ClientError.
    fetch_images: Callable[[Stack], None] = lambda _: None
    #: Returns the headers with the registry login for an image.
    auth_headers: Callable[[str], dict[str, str]] = lambda _: {}
    #: If there are any, they replace the stored credentials. They must mean the same stack.
    credentials: Mapping[str, str] = field(default=frozendict(), repr=False)


class Source(Protocol):
    def wanted(self) -> Wanted | None:
        """Asked in each round, so it must be cheap and write nothing. Raises ClientError.

        None leaves the stack as it is.
        """


@dataclass(frozen=True, kw_only=True)
class Access:
    """What a source is constructed from."""

    client: Client
    stack: str
    settings: Mapping[str, str]
    credentials: Mapping[str, str] = field(repr=False)
    #: For temporary files. It is emptied when the process starts.
    folder: Path
