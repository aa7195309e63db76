"""Filters that swarmlet-oci keeps from one call to the next."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from swarmlet.fields.errors import SpecError
from swarmlet.runtime import seccomp
from swarmlet.runtime.host import Host
from swarmlet.runtime.oci.filters import KEPT_MAX, filter_of

PROFILE = json.dumps(
    {
        "defaultAction": "SCMP_ACT_ERRNO",
        "syscalls": [
            {"names": ["read", "write"], "action": "SCMP_ACT_ALLOW"},
            {
                "names": ["reboot"],
                "action": "SCMP_ACT_ALLOW",
                "includes": {"caps": ["CAP_SYS_BOOT"]},
            },
        ],
    }
)


def test_a_filter_is_made_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    plain = filter_of(str(tmp_path), PROFILE, Host(), ["CAP_CHOWN"])
    with_more = filter_of(str(tmp_path), PROFILE, Host(), ["CAP_CHOWN", "CAP_SYS_BOOT"])
    assert plain != with_more
    monkeypatch.setattr(seccomp, "compile_profile", None)
    assert filter_of(str(tmp_path), PROFILE, Host(), ["CAP_CHOWN"]) == plain
    assert filter_of(str(tmp_path), PROFILE, Host(), ["CAP_SYS_BOOT", "CAP_CHOWN"]) == with_more
    assert {path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {0o600}


def test_what_was_made_from_something_else_is_not_taken(tmp_path: Path) -> None:
    made = filter_of(str(tmp_path), PROFILE, Host(), [])
    (kept,) = tmp_path.iterdir()
    for content in (b"", b"[]\n" + made, kept.read_bytes()[:20]):
        kept.write_bytes(content)
        assert filter_of(str(tmp_path), PROFILE, Host(), []) == made


def test_few_are_kept(tmp_path: Path) -> None:
    for number in range(2 * KEPT_MAX + 1):
        filter_of(str(tmp_path), PROFILE, Host(kernel=(6, number)), [])
        assert len(list(tmp_path.iterdir())) <= KEPT_MAX


def test_without_a_folder_it_is_made_all_the_same(tmp_path: Path) -> None:
    assert filter_of(str(tmp_path / "none"), PROFILE, Host(), [])
    with pytest.raises(SpecError, match="defaultAction"):
        filter_of(str(tmp_path), '{"defaultAction": "SCMP_ACT_NO"}', Host(), [])
    assert not list(tmp_path.iterdir())
