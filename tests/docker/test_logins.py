"""Where logins to registries are kept: as Docker's client keeps them."""

from __future__ import annotations

import base64
import fcntl
import json
import os
import pwd
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmlet.cli import registry, run
from swarmlet.cli.app import Failure
from swarmlet.cli.login import auth_header
from swarmlet.docker.logins import HUB, LoginError, Logins, registry_of, server_name

KEEPER = """#!/bin/sh
case $1 in
  list) echo '{"a": "max"}' ;;
  get) read server; cat "$0.$(basename "$server")" 2>/dev/null ||
       { echo credentials not found in native keychain; exit 1; } ;;
  store) cat > "$0.stored" ;;
  erase) read server; rm "$0.$(basename "$server")" ;;
esac
"""


@pytest.mark.parametrize(
    ("image", "server"),
    [
        ("busybox", HUB),
        ("grafana/grafana:11", HUB),
        ("docker.io/library/busybox", HUB),
        ("localhost/web", "localhost"),
        ("10.0.0.5:5000/shop/web:1", "10.0.0.5:5000"),
        ("registry.shop.example/web@sha256:00", "registry.shop.example"),
    ],
)
def test_the_server_that_an_image_comes_from(image: str, server: str) -> None:
    assert registry_of(image) == server


def test_a_server_has_one_name_however_it_is_written() -> None:
    assert {server_name(text) for text in ("", "docker.io", HUB)} == {HUB}
    assert {server_name(text) for text in ("https://a:1/v2/", "a:1")} == {"a:1"}


def test_what_else_is_in_the_file_stays(tmp_path: Path) -> None:
    path = tmp_path / "config.json"
    auth = base64.b64encode(b"max:a:b").decode()
    path.write_text(json.dumps({"psFormat": "x", "auths": {"a:1": {"auth": auth}}}))
    found = {"username": "max", "password": "a:b", "serveraddress": "a:1"}
    assert Logins(path).find("a:1") == found
    assert Logins(path).find("b:1") is None
    assert Logins(path).store("b:1", "eva", "c") == str(path)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert Logins(path).forget("a:1")
    assert not Logins(path).forget("a:1")
    document = json.loads(path.read_text())
    assert (document["psFormat"], list(document["auths"])) == ("x", ["b:1"])


@pytest.mark.parametrize("key", ["a:1", "https://a:1", "https://a:1/v1/", "http://a:1/v2/"])
def test_a_login_that_another_client_wrote(tmp_path: Path, key: str) -> None:
    path = tmp_path / "config.json"
    auth = base64.b64encode(b"max:secret").decode()
    path.write_text(json.dumps({"auths": {key: {"auth": auth}}, "credHelpers": None}))
    found = Logins(path).find("a:1")
    assert found is not None
    assert found["password"] == "secret"
    Logins(path).store("a:1", "max", "new")
    assert list(json.loads(path.read_text())["auths"]) == [key]
    assert Logins(path).forget("a:1")
    assert Logins(path).find("a:1") is None


def test_logins_that_cannot_be_read_hold_up_no_public_image(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    for document, told in (
        ('{"credsStore": "gone"}', "docker-credential-gone, which keeps the logins"),
        ("[]", "does not hold a JSON object"),
        ('{"credHelpers": ["a"]}', "credHelpers is not a JSON object"),
        ('{"auths": {"a:1": 5}}', "the login to a:1 is not a JSON object"),
        ('{"auths": {"a:1": {"auth": "abc"}}}', "the login to a:1 is not in base64"),
    ):
        (tmp_path / "config.json").write_text(document)
        assert auth_header("a:1/web") == {}
        assert told in capsys.readouterr().err


def test_a_program_may_keep_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    keeper = tmp_path / "docker-credential-box"
    keeper.write_text(KEEPER)
    keeper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    path = tmp_path / "config.json"
    path.write_text('{"credHelpers": {"a": "box", "b": "gone"}}')
    logins = Logins(path)
    assert logins.find("a") is None
    assert logins.store("a", "max", "secret") == "docker-credential-box"
    given = json.loads((tmp_path / "docker-credential-box.stored").read_text())
    assert given == {"ServerURL": "a", "Username": "max", "Secret": "secret"}
    (tmp_path / "docker-credential-box.a").write_text('{"Username": "<token>", "Secret": "t"}')
    assert logins.find("a") == {"identitytoken": "t", "serveraddress": "a"}
    assert logins.forget("a")
    with pytest.raises(LoginError, match="docker-credential-gone, which keeps the logins"):
        logins.find("b")
    assert "secret" not in path.read_text()


def test_a_build_gets_every_login_that_can_be_had(tmp_path, monkeypatch) -> None:
    keeper = tmp_path / "docker-credential-box"
    keeper.write_text(KEEPER)
    keeper.chmod(0o755)
    keeper.with_suffix(".a").write_text('{"Username": "max", "Secret": "s"}')
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    path = tmp_path / "config.json"
    path.write_text('{"credsStore": "box", "credHelpers": {"0": "gone", "1": "gone"}}')
    faults: list[str] = []
    assert list(Logins(path).find_all(faults.append)) == ["a"]
    (fault,) = faults
    assert "docker-credential-gone" in fault


def test_logins_at_the_same_time_are_all_kept(tmp_path):
    """As of the parallel jobs of a CI runner."""
    path = tmp_path / "docker" / "config.json"
    Logins(path).store("old:1", "max", "a")
    jobs = {f"r{number}:1": Logins(path) for number in range(16)}
    with ThreadPoolExecutor(len(jobs)) as pool:
        forgotten = pool.submit(Logins(path).forget, "old:1")
        list(pool.map(lambda server: jobs[server].store(server, "eva", server), jobs))
    assert forgotten.result()
    assert Logins(path).servers() == sorted(jobs)


def test_a_login_goes_on_if_its_caller_holds_the_lock(tmp_path, monkeypatch):
    """As in `flock ~/.docker swarmlet login`."""
    monkeypatch.setattr("swarmlet.docker.logins.TURN_SECONDS", 0.1)
    held = os.open(tmp_path, os.O_RDONLY)
    try:
        fcntl.flock(held, fcntl.LOCK_EX)
        Logins(tmp_path / "config.json").store("a:1", "eva", "c")
    finally:
        os.close(held)
    assert Logins(tmp_path / "config.json").servers() == ["a:1"]


def test_a_file_that_is_a_link_stays_one(tmp_path):
    path, real = tmp_path / "config.json", tmp_path / "dotfiles" / "docker.json"
    real.parent.mkdir()
    real.write_text("{}")
    path.symlink_to(real)
    Logins(path).store("a:1", "eva", "c")
    assert path.is_symlink()
    assert Logins(real).servers() == ["a:1"]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_login_by_sudo_leaves_the_file_to_its_user(tmp_path):
    path = tmp_path / "config.json"
    path.write_text("{}")
    os.chown(path, 1234, 2345)
    Logins(path).store("a:1", "eva", "c")
    assert (path.stat().st_uid, path.stat().st_gid) == (1234, 2345)


def test_a_user_without_a_home_directory_has_no_settings(monkeypatch, capsys):
    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.delenv("DOCKER_CONFIG", raising=False)
    monkeypatch.setattr(pwd, "getpwuid", {}.__getitem__)
    assert auth_header("busybox") == {}
    assert "set HOME or DOCKER_CONFIG; asking without a login" in capsys.readouterr().err
    assert run._detach_keys("", typed=True) == ""
    with pytest.raises(Failure, match="no home directory"):
        registry._folder_of("shop/web")
