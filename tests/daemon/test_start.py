"""From `swarmlet daemon` to the daemon: another program in the same process."""

from __future__ import annotations

import errno
import os
import stat
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import swarmlet.daemon
from swarmlet.cli.daemon import DEFAULTS
from swarmlet.daemon.__main__ import damage_in, settings_of
from swarmlet.daemon.config import BadState, Membership, Settings
from swarmlet.daemon.main import make_private


@pytest.mark.parametrize("name", ["", "h1", "a=b --c d"])
def test_every_option_arrives(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    given = {**DEFAULTS, "state_dir": "/a b", "data_path_port": 4790, "name": name}
    words: list[str] = []
    monkeypatch.setattr(os, "execv", lambda path, argv: words.extend(argv))
    monkeypatch.setattr(os, "putenv", lambda name, value: None)
    swarmlet.daemon.run(**given)
    assert words[:3] == [sys.executable, "-Pm", "swarmlet.daemon"]
    paths = {"state_dir": Path("/a b"), "run_dir": Path(str(given["run_dir"]))}
    assert settings_of(words[3:]) == Settings(**{**given, **paths})


def test_what_keeps_it_from_starting_is_said_in_one_line(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "trio.py").write_text("raise SystemExit('not ours')")  # and started from there
    words = ["daemon", "--state-dir", str(tmp_path / "file" / "state")]
    words += ["--run-dir", str(tmp_path / "run")]
    run = subprocess.run(
        [sys.executable, "-Pm", "swarmlet.cli.main", *words],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        cwd=tmp_path,
    )
    assert run.returncode == 1
    assert run.stderr.startswith("swarmlet: the daemon cannot run: ")
    assert str(tmp_path / "file" / "state") in run.stderr
    assert run.stderr.count("\n") == 1


def test_names_of_files_are_utf_8_in_any_locale(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("import sys; print(sys.getfilesystemencoding())")
    (tmp_path / "file").touch()
    words = ["daemon", "--state-dir", str(tmp_path / "file" / "state")]
    words += ["--run-dir", str(tmp_path / "run")]
    locale = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    run = subprocess.run(
        [sys.executable, "-Pm", "swarmlet.cli.main", *words],
        capture_output=True,
        text=True,
        env={**locale, "PYTHONPATH": ":".join([str(tmp_path), *sys.path])},
    )
    assert run.stdout.split() == ["ascii", "utf-8"]  # the command line, then the daemon


def test_the_umask_and_the_signals_of_its_caller_do_not_count() -> None:
    program = """if True:
        import os, signal, subprocess
        from swarmlet.daemon import main

        def look():  # in place of the first step that needs root
            blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())
            raise SystemExit(f"{os.umask(0):o} {len(blocked)} {subprocess.call('false')}")

        main.leave_private_namespaces = look
        main.main(type("Settings", (), {"log_level": "info"}))
    """
    caller = ["env", "--ignore-signal=CHLD", "--block-signal=TERM"]
    run = subprocess.run(
        [*caller, sys.executable, "-c", program], capture_output=True, text=True, umask=0o077
    )
    assert run.stderr == "22 0 1\n"


def test_a_state_folder_that_was_there_is_closed_to_other_users(tmp_path: Path) -> None:
    """As a disk that is mounted at it."""
    folder = tmp_path / "state"
    folder.mkdir()
    folder.chmod(0o777)
    make_private(folder)
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    if os.geteuid() == 0:
        os.chown(folder, 1000, 1000)
        make_private(folder)
        assert folder.stat().st_uid == 0


@pytest.mark.parametrize("text", ["null", "{}", "[1]", '{"swarmlet-node": 1, "clustre": "c"}', "{"])
def test_a_damaged_membership_is_named_with_what_to_do(tmp_path, text) -> None:
    Membership.path(tmp_path).write_text(text)
    with pytest.raises(BadState, match="put a copy back or leave"):
        Membership.load(tmp_path)


@pytest.mark.parametrize(
    "wrong",
    [{"listen": 5}, {"listen": "0.0.0.0:79t7"}, {"managers": None}, {"managers": [":"]}],
    ids=str,
)
def test_so_is_a_membership_with_a_wrong_field(tmp_path: Path, wrong: dict[str, Any]) -> None:
    sound = Membership(cluster="c", node="n", listen="0.0.0.0:7947", advertise="10.0.0.1")
    sound.store(tmp_path)
    assert Membership.load(tmp_path) == sound
    replace(sound, **wrong).store(tmp_path)
    with pytest.raises(BadState, match="put a copy back or leave"):
        Membership.load(tmp_path)


def test_a_damaged_folder_is_named_and_a_bug_keeps_its_traceback() -> None:
    worn = OSError(errno.EBADMSG, "Bad message", "/state/volumes")
    said = damage_in(ExceptionGroup("", [ExceptionGroup("", [worn])]))
    assert said.startswith("/state/volumes: Bad message; check its disk")
    assert not damage_in(ExceptionGroup("", [worn, KeyError()]))
    assert not damage_in(ExceptionGroup("", [OSError(errno.ENOENT, "gone", "/state/x")]))
