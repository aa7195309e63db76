"""The steps that keep the host's /dev/null out of a container's standard streams.

Pure; beside those of steps.py, in whose lists they are.
"""

from __future__ import annotations

from swarmlet.runtime.values import value


@value
class ReplaceNull:
    """Have a /dev/null of its own for each stream that is the host's.

    crun makes the container's root the owner of its streams (containers/crun#1845), who could then
    take the host's device away from all other users.
    """


@value
class OpenNull:
    """Inside of the root: take the container's /dev/null for each stream that is the host's.

    Else root's `chown app /dev/stdin` would change the host's device. With *as_input* it also takes
    the place of a pipe that nobody writes to: by a pipe, programs such as ripgrep think that they
    have been given input.
    """

    as_input: bool = False
