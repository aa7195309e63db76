"""The steps by which a WebAssembly module is a container's command (wasm.py).

Pure; beside those of steps.py, in whose lists they are.
"""

from __future__ import annotations

from swarmlet.runtime.values import value


@value
class LoadModule:
    """Have the engine, and the module at one of *paths* in *layers*.

    The engine is the package in one of the folders *packages*, or else *program*, a name to be
    looked for in the folders *search*. A path of a program goes before the package. *folder* of the
    host keeps what modules were compiled to. Each of the engine's pools has a thread for each
    processor, but at most *threads* unless that is 0.
    """

    packages: tuple[str, ...]
    program: str
    search: str
    folder: str
    layers: tuple[str, ...]
    paths: tuple[str, ...]
    threads: int = 0


@value
class RunModule:
    """Run the module at one of *paths* in the place of Execute."""

    paths: tuple[str, ...]
    args: tuple[str, ...]
    env: tuple[str, ...]
    seccomp: bytes | None
