"""Landlock and AppArmor around a container, where the kernel has them."""

from __future__ import annotations

import shlex
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.fields.errors import SpecError
from swarmlet.runtime import apparmor
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.host import Host, probe
from swarmlet.runtime.spec import Capabilities, PathRule, Process, Seccomp
from tests.runtime.lab import Lab, run
from tests.runtime.recorder import make, spec_of
from tests.runtime.test_sessions import read_all

level4 = pytest.mark.level4
RULES = (PathRule(path="/bin"), PathRule(path="/etc/passwd"), PathRule(path="/tmp", access="rw"))
TRY = """
cat /etc/passwd > /dev/null && echo read
cat /etc/group || echo no group
echo x > /tmp/x && rm /tmp/x && echo written
echo x > /bin/x || echo no program
ls / || echo no list
"""


def test_what_the_kernel_lacks_is_refused_by_name() -> None:
    for name, process in (
        ("landlock: this host's kernel has no Landlock", Process(args=("x",), landlock=RULES)),
        ("apparmor: this host's kernel has no AppArmor", Process(args=("x",), apparmor="mine")),
    ):
        with pytest.raises(SpecError, match=f"process.{name}"):
            make(replace(spec_of(), process=process), Host())
    make(replace(spec_of(), process=Process(args=("x",), apparmor="unconfined")), Host())


ENTER = """
from types import SimpleNamespace
from swarmlet.runtime.launcher import Launcher, Linux
Launcher.enter_profile(SimpleNamespace(kernel=Linux()), "mine")
"""


@level4
def test_a_profile_is_not_written_to_an_images_own_proc(tmp_path: Path) -> None:
    """An image may have a volume on a link to /proc: to write there would confine nobody."""
    fake = tmp_path / "self/attr/apparmor/exec"
    fake.parent.mkdir(parents=True)
    fake.touch()
    enter = shlex.join([sys.executable, "-c", ENTER])
    script = f"mount --bind {tmp_path} /proc && {enter}"
    done = subprocess.run(
        ["unshare", "--mount", "sh", "-c", script], capture_output=True, text=True, check=False
    )
    assert "something is mounted over /proc" in done.stderr
    assert fake.read_bytes() == b""


@pytest.fixture
def with_landlock() -> None:
    if not probe().landlock:
        pytest.skip("this kernel has no Landlock")


@pytest.fixture
def with_apparmor() -> None:
    if not probe().apparmor:
        pytest.skip("this kernel has no AppArmor: scripts/vm runs this test with one that has")


@level4
@pytest.mark.usefixtures("with_landlock")
@pytest.mark.parametrize("no_new_privileges", [True, False])
async def test_only_the_named_paths_can_be_opened(lab: Lab, no_new_privileges: bool) -> None:
    said = "read\nno group\nwritten\nno program\nno list\n"
    async with lab.supervisor() as supervisor:
        confined = {"landlock": RULES, "no_new_privileges": no_new_privileges}
        code, text = await run(supervisor, lab.spec("sh", "-c", TRY, **confined))
        assert (code, "".join(_without_errors(text))) == (0, said)
        # And who comes in later is no freer.
        await supervisor.create("c", lab.spec("sleep", "100", **confined), start=True)
        async with await supervisor.exec("c", Process(args=("sh", "-c", TRY))) as session:
            assert await read_all(session.stdout) == said
        await supervisor.remove("c", force=True)
        # A command that is on none of the paths.
        spec = lab.spec("true", landlock=(PathRule(path="/tmp"),))
        with pytest.raises(RuntimeFailure, match="may not execute it"):
            await supervisor.create("c", spec, start=True)


def _without_errors(text: str) -> list[str]:
    return [line for line in text.splitlines(keepends=True) if ": " not in line]


@level4
@pytest.mark.usefixtures("with_apparmor")
async def test_the_default_profile_confines_all_but_those_that_say_otherwise(lab: Lab) -> None:
    show = ("cat", "/proc/self/attr/current")
    # Tracing somebody of another profile, and mounting, which the capability alone would allow.
    mount = ("sh", "-c", "mount -t tmpfs none /tmp && echo mounted")
    powerful = {
        "capabilities": Capabilities.adjusted(add=["SYS_ADMIN"]),
        "seccomp": Seccomp(profile="unconfined"),
    }
    async with lab.supervisor() as supervisor:
        assert supervisor.default_profile == apparmor.NAME
        assert await run(supervisor, lab.spec(*show)) == (0, f"{apparmor.NAME} (enforce)\n")
        assert await run(supervisor, lab.spec(*show, init=True)) == (
            0,
            f"{apparmor.NAME} (enforce)\n",
        )
        assert await run(supervisor, lab.spec(*show, apparmor="unconfined")) == (0, "unconfined\n")
        code, text = await run(supervisor, lab.spec(*mount, **powerful))
        assert code
        assert "ermission denied" in text
        free = await run(supervisor, lab.spec(*mount, apparmor="unconfined", **powerful))
        assert free == (0, "mounted\n")
        await supervisor.create("c", lab.spec("sleep", "100"), start=True)
        async with await supervisor.exec("c", Process(args=show)) as session:
            assert await read_all(session.stdout) == f"{apparmor.NAME} (enforce)\n"
        assert (await supervisor.stop("c", "SIGTERM", grace=0)).signal, "it gets our signals"
        await supervisor.remove("c")
        with pytest.raises(RuntimeFailure, match="the profile nosuch is not loaded"):
            await supervisor.create("c", lab.spec("true", apparmor="nosuch"), start=True)
