"""The login of a URL is in nothing that a build or an import shows."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from swarmlet.build.downloads import download
from swarmlet.build.errors import BuildError, StepFailed, excerpt
from swarmlet.build.progress import Began, Classic, Planned, Vertex, write_event, write_failure
from swarmlet.build.snapshot import Snapshot
from swarmlet.files.urls import hide_logins
from swarmlet.images.errors import RegistryError
from swarmlet.images.http import split_url


@pytest.mark.parametrize("login", ["me:word", "token", "me@shop:w@rd", "me:wo/rd", "me:wo#rd"])
def test_a_login_is_hidden(login: str) -> None:
    text = "ADD https://{0}@host/@a/f git+http://{0}@host:1 postgres://{0}@db sets@https://{0}@h"
    assert hide_logins(text.format(login)) == text.format("xxxxx")


@pytest.mark.parametrize("start", ["http://", "https:/", "https//", "http:///"])
def test_a_login_in_a_malformed_url_is_hidden(start: str) -> None:
    for login in ("me:word", "me:/word", "me@shop:wo/rd", "me:w/o@rd", "me:123456#"):
        assert hide_logins(f"ADD {start}{login}@host/f@1 /") == f"ADD {start}xxxxx@host/f@1 /"


def test_other_uses_of_the_at_sign_stay() -> None:
    text = (
        "https://host/@a/f http://host:80/f@1 http://host:$PORT/@a http://host?to=a@b "
        'ssh://git@host/a docker-image://shop:1@sha256:00 ["http://host","a@b"] '
        "sed 's@http://old@http://new@g;s@^deb http://.*old@deb http://new:81/a@' "
        "'http://host','a@b' http://host:{port}/@a file:///a@b COPY --chown=http:http a@b"
    )
    assert hide_logins(text) == text


def test_steps_failures_and_history_have_no_login() -> None:
    text = "RUN wget https://me:secret@host/f"
    plan, classic = Planned((Vertex(1, "0", text, True),)), Classic()
    classic.take(plan)
    failure = StepFailed(text, 1, (), 1, 1, "Dockerfile")
    failure.excerpt = tuple(excerpt(text, 1, 1))
    for shown in (
        write_event(plan),
        classic.take(Began(1)),
        write_failure(failure),
        classic.fail(failure),
        Snapshot().after(Mock(created_by=text), None).history,
    ):
        assert "xxxxx@host" in str(shown)
        assert "secret" not in str(shown)


@pytest.mark.parametrize("password", ["secret/1", "secret\N{FULLWIDTH NUMBER SIGN}"])
def test_a_wrong_address_is_refused_without_its_login(tmp_path: Path, password: str) -> None:
    link = f"http://localhost:{password}@localhost/f"
    with pytest.raises(BuildError) as added:
        download(link, tmp_path, "", "/")
    with pytest.raises(RegistryError) as imported:
        split_url(link)
    assert "secret" not in f"{added.value} {imported.value}"
