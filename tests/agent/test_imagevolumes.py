"""An image's VOLUME never hides what a service mounts."""

from __future__ import annotations

import pytest

from swarmlet.agent.imagevolumes import free_places

LINKS = {"/link": "/var/db", "/var/run": "/run"}


@pytest.mark.parametrize(
    ("declared", "taken", "free"),
    [
        ("/ /data /database", "/data", "/database"),
        ("/var/db /var/run /link", "/var", ""),
        ("/var", "/var/db", "/var"),
        ("/var /var/db /var/db/log", "/link", ""),
        ("/run /var/run", "/run/secrets/key", "/run"),
    ],
)
def test_where_volumes_are_made(declared: str, taken: str, free: str) -> None:
    def followed(paths: str) -> dict[str, str]:
        return {path: LINKS.get(path, path) for path in paths.split()}

    assert free_places(followed(declared), followed(taken)) == free.split()
