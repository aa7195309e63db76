"""Other runtimes in our place: crun and runc make the containers, everything else stays ours."""

from __future__ import annotations

import errno
import json
import os
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
from hypothesis import assume, given, settings

from swarmlet.fields.errors import SpecError
from swarmlet.runtime import cgroups
from swarmlet.runtime.external import maker, programs
from swarmlet.runtime.external.bundle import config_of
from swarmlet.runtime.external.calls import create
from swarmlet.runtime.external.maker import explain
from swarmlet.runtime.external.programs import Programs, notices
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.oci.config import read_config
from swarmlet.runtime.spec import (
    ContainerSpec,
    File,
    Mount,
    Namespaces,
    Process,
    Resources,
    User,
)
from swarmlet.runtime.state import Status
from swarmlet.runtime.steps import WriteDocument
from tests.runtime.lab import (
    Lab,
    host_picture,
    kill_zygote,
    output,
    run,
    wait_for_output,
)
from tests.runtime.recorder import HYBRID, PLACE, UNIFIED, spec_of
from tests.runtime.specs import container_specs
from tests.runtime.test_sessions import read_all, read_until

level4 = pytest.mark.level4


@pytest.fixture(params=["runc", "crun"])
def program(request: pytest.FixtureRequest) -> str:
    path: str | None = shutil.which(request.param)
    if path is None:
        pytest.fail(f"this test needs {request.param}: apt install {request.param}")
    return path


# The document.


@settings(max_examples=60, deadline=None)
@given(spec=container_specs)
def test_what_is_written_is_read_back_the_same(spec: ContainerSpec) -> None:
    """config_of is the reverse of read_config: our own runtime would make the same of it."""
    limits = [limit.type for limit in spec.process.rlimits]
    assume(not spec.own_users and len(set(limits)) == len(limits))
    document = config_of(spec, UNIFIED, PLACE, cgroup="swarmlet/c", seccomp=None)
    document["process"]["user"] = {"uid": 7, "gid": 8}
    config = read_config(json.loads(json.dumps(document)), "/bundle")
    assert config.process is not None
    assert replace(config.process, user=User()) == replace(
        spec.process,
        user=User(),
        apparmor="unconfined",
        env=config.process.env,
        stdin=False,
        console_rows=config.process.console_rows,
        console_columns=config.process.console_columns,
    )
    assert config.process.env[-len(spec.process.env) or 99 :] == spec.process.env
    assert config.namespaces == spec.namespaces
    assert config.devices == tuple(replace(d, access="rwm") for d in spec.devices)
    assert config.cgroups_path == "swarmlet/c"
    assert (config.readonly, config.masked_paths) == (spec.root.readonly, spec.masked_paths)
    targets = [mount.target for mount in config.mounts]
    assert {m.target for m in spec.mounts} | {f.path for f in spec.files} <= set(targets)


@pytest.mark.parametrize(
    ("changes", "path"),
    [
        (
            {"mounts": (Mount(target="/x", source="/y", propagation="shared"),)},
            r"mounts\[0\].propagation",
        ),
        ({"namespaces": Namespaces(user="/proc/1/ns/user")}, "namespaces.user"),
        ({"namespaces": Namespaces(user="private", pid="host")}, "namespaces.pid"),
        ({"namespaces": Namespaces(user="private"), "domainname": "yard"}, "domainname"),
    ],
)
def test_what_only_ours_can_do_is_refused_by_name(changes: dict[str, Any], path: str) -> None:
    spec = replace(spec_of(runtime="/usr/bin/crun"), **changes)
    with pytest.raises(SpecError, match=f"{path}: .* needs swarmlet's own runtime"):
        create(spec, HYBRID, cgroups.driver(HYBRID, "swarmlet"), PLACE, None)


def test_the_host_is_cut_off_before_anything_is_mounted() -> None:
    spec = spec_of(runtime="/usr/bin/crun", files=(File(path="/key", content=b"x"),))
    made = create(spec, HYBRID, cgroups.driver(HYBRID, "swarmlet"), PLACE, None)
    kinds = [type(step).__name__ for step in made.birth]
    assert kinds.index("SetPropagation") < min(kinds.index("Mount"), kinds.index("MountOverlay"))
    (document,) = [step for step in made.birth if isinstance(step, WriteDocument)]
    assert "'content'" not in repr(document.document), "secrets are on a tmpfs only"


def test_only_runtimes_that_pass_over_unknown_words_are_told_rro() -> None:
    def options(runtime: str) -> list[str]:
        spec = spec_of(runtime=runtime, mounts=(Mount(target="/x", source="/y", readonly=True),))
        mounts = config_of(spec, UNIFIED, PLACE, cgroup="c", seccomp=None, nested=["/y"])["mounts"]
        return next(list(mount["options"]) for mount in mounts if mount["destination"] == "/x")

    assert options("/usr/sbin/runc") == ["rbind", "rprivate", "ro", "rro"]
    assert options("/usr/bin/runsc") == ["rbind", "rprivate", "ro"]


def test_the_runtimes_of_a_host(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("crun", "mine", "other"):
        (tmp_path / name).write_text("")
        (tmp_path / name).chmod(0o755 if name != "other" else 0o644)
    monkeypatch.setenv("PATH", str(tmp_path))
    programs = Programs({"mine": f"{tmp_path}/mine", "broken": f"{tmp_path}/other"})
    assert set(programs.all()) == {"crun", "mine", "broken"}
    assert programs.find("swarmlet") == programs.find("") == ""
    assert programs.find("crun") == programs.find(f"{tmp_path}/crun") == f"{tmp_path}/crun"
    assert programs.users_refused("") == programs.users_refused("crun") == ""
    assert programs.users_refused("mine") == "mine joins none (crun and runc do)"
    assert "has its own users" in programs.users_refused("vm")
    assert [bool(notices(name)) for name in ("vm-emulated", "vm", "")] == [True, False, False]
    with pytest.raises(SpecError, match="no 'kata' on this host; there are swarmlet, broken, crun"):
        programs.find("kata")
    with pytest.raises(SpecError, match="other cannot be executed"):
        programs.find("broken")


@pytest.mark.parametrize(
    ("message", "said", "code"),
    [
        ('x: exec: "no": executable file not found in $PATH', 'command "no" not found', 2),
        ("executable file `no` not found in $PATH: No such", 'command "no" not found', 2),
        ('x: exec: "/etc": permission denied', 'command "/etc" is not executable', 13),
        ("runc create failed: x", "runc create failed: x", 0),
        ("x", "runc: x", 0),
    ],
)
@pytest.mark.parametrize("indent", [None, 2])
def test_complaints_become_ours(message: str, said: str, code: int, indent: int | None) -> None:
    lines = [{"level": "error", "msg": "older"}, {"level": "error", "msg": message}]
    log = "cut off}\n" + "".join(json.dumps(line, indent=indent) + "\n" for line in lines)
    failure = explain("c", "runc", log + '{"level": "warning", "msg": "after"}\n')
    assert str(failure).startswith(said)
    assert failure.errno == code
    assert failure.step == ("execute" if code else "")


# The real ones.


@level4
async def test_output_exit_code_and_no_remains(lab: Lab, program: str) -> None:
    before = host_picture(lab)
    async with lab.supervisor() as supervisor:
        spec = lab.spec("sh", "-c", "echo out; echo err >&2; exit 7", runtime=program)
        assert await run(supervisor, spec) == (7, "out\nerr\n")
        memory = lab.spec("sh", "-c", "mknod /mem c 1 1; cat /mem", runtime=program)
        assert await run(supervisor, memory) == (
            1,
            "cat: can't open '/mem': Operation not permitted\n",
        )
        with pytest.raises(RuntimeFailure, match='command "nope" not found') as caught:
            await supervisor.create("c", lab.spec("nope", runtime=program))
        assert (caught.value.errno, caught.value.step) == (errno.ENOENT, "execute")
        missing = (Mount(target="/x", source="/no/such/place"),)
        with pytest.raises(RuntimeFailure, match="/no/such/place"):
            await supervisor.create("c", lab.spec("true", runtime=program, mounts=missing))
        for what, said in (("true", "made no process"), ("false", "has not said why")):
            with pytest.raises(RuntimeFailure, match=said):
                await supervisor.create("c", lab.spec("true", runtime=shutil.which(what)))
        assert supervisor.containers == {}
    assert host_picture(lab) == before


@level4
@pytest.mark.parametrize("score", [100, 0])
async def test_the_daemons_oom_score_is_not_inherited(lab: Lab, program: str, score: int) -> None:
    """Under systemd it is -900, which only a privileged test could set."""
    spec = lab.spec("sleep", "60", runtime=program)
    spec = replace(spec, process=replace(spec.process, oom_score_adj=score))
    async with lab.supervisor() as supervisor:
        await trio.Path(f"/proc/{supervisor.table.zygote_pid}/oom_score_adj").write_text("50")
        await supervisor.create("c", spec)
        await supervisor.start("c")
        show = replace(
            spec.process, args=("cat", "/proc/1/oom_score_adj", "/proc/self/oom_score_adj")
        )
        async with await supervisor.exec("c", show) as session:
            assert await read_all(session.stdout) == f"{score}\n" * 2


@level4
async def test_an_init_of_the_hosts_reaps_and_ends_as_the_command(
    lab: Lab, program: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = lab.spec(
        "sh", "-c", "test $$ != 1 && cat /proc/1/comm; exit 7", init=True, runtime=program
    )
    async with lab.supervisor() as supervisor:
        code, text = await run(supervisor, spec)
        assert (code, text.strip()) == (7, "init")
        monkeypatch.setattr(programs, "INITS", ())
        with pytest.raises(SpecError, match=r"process\.init: .* or docker-init"):
            await supervisor.create("c", spec)


@level4
async def test_a_runtime_that_hangs_is_killed(
    lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maker, "CALL_TIMEOUT", 0.5)
    program = tmp_path / "slow"
    program.write_text("#!/bin/sh\nexec sleep 1000\n")
    program.chmod(0o755)
    async with lab.supervisor() as supervisor:
        with pytest.raises(
            RuntimeFailure, match=r"slow has not ended after 0\.5 s, and was killed"
        ):
            await supervisor.create("c", lab.spec("true", runtime=str(program)))
        assert supervisor.containers == {}
    assert host_picture(lab)["cgroups"] == [], "nobody is left in the container's groups"


@level4
async def test_users_secrets_and_names_are_the_images(lab: Lab, program: str) -> None:
    """What the child does for the runtime: accounts by name, secrets in memory, texts of ours."""
    script = (
        "id; stat -c '%u %a' /run/key; cat /run/key /etc/hosts; stat -c %a /.dockerenv; "
        "hostname; cat /proc/sys/kernel/domainname; /greet"
    )
    async with lab.supervisor() as supervisor:
        spec = lab.spec(
            "sh",
            "-c",
            script,
            runtime=program,
            user=User(user="app"),
            files=(
                File(path="/run/key", content=b"horse\n", uid=1000, mode=0o400),
                File(path="/greet", content=b"#!/bin/sh\necho hello\n", mode=0o555),
            ),
            hosts="127.0.0.1 localhost\n",
            hostname="box",
            domainname="yard",
        )
        assert await run(supervisor, spec) == (
            0,
            "uid=1000(app) gid=1000(app) groups=1000(app),2000(extra)\n1000 400\nhorse\n"
            "127.0.0.1 localhost\n755\nbox\nyard\nhello\n",
        )


@level4
async def test_what_is_mounted_below_a_read_only_bind_is_read_only(lab: Lab, program: str) -> None:
    source = lab.base / "source"
    (source / "below").mkdir(parents=True)
    (source / "inner").mkdir()
    (source / "file").touch()
    mounts = (
        Mount(target="/all", source=str(source), readonly=True, options=("noexec",)),
        Mount(target="/file", source=str(source / "file"), readonly=True),
        Mount(target="/top", source=str(source), readonly=True, writable_below=True),
        Mount(target="/all/inner", source=str(source / "inner")),
    )
    await trio.run_process(["mount", "-t", "tmpfs", "none", source / "below"])
    try:
        async with lab.supervisor() as supervisor:
            spec = lab.spec("cat", "/proc/self/mountinfo", runtime=program, mounts=mounts)
            _, said = await run(supervisor, spec)
    finally:
        await trio.run_process(["umount", source / "below"])
    found = {line.split()[4]: line.split()[5].split(",") for line in said.splitlines()}
    places = ("/all", "/all/below", "/file", "/top", "/top/below", "/all/inner")
    assert [found[place][0] for place in places] == ["ro", "ro", "ro", "ro", "rw", "rw"]
    assert "noexec" in found["/all/below"]


@level4
async def test_exec_signals_limits_and_statistics(lab: Lab, program: str) -> None:
    async with lab.supervisor() as supervisor:
        script = "trap 'echo hup' HUP; echo up; while true; do sleep 0.05; done"
        limits = Resources(memory_bytes=64 << 20, pids_max=20)
        await supervisor.create(
            "c", lab.spec("sh", "-c", script, runtime=program, resources=limits)
        )
        assert supervisor.containers["c"].status is Status.CREATED
        await supervisor.start("c")
        await wait_for_output(supervisor, "c", "up")
        await supervisor.kill("c", "SIGHUP")
        await wait_for_output(supervisor, "c", "hup")
        process = Process(args=("sh", "-c", "cat; hostname; exit 5"), user=User(user="app"))
        async with await supervisor.exec("c", process) as session:
            assert session.stdin is not None
            await session.stdin.send_all(b"hello\n")
            await session.close_stdin()
            assert (await read_all(session.stdout)).startswith("hello\n")
            assert (await session.wait()).code == 5
        show = ("sh", "-c", "stat -Lc '%t:%T %d' /dev/stdin && : </dev/stdin")
        async with await supervisor.enter("c", Process(args=show, user=process.user)) as session:
            device, file_system = (await read_all(session.stdout)).split()
            assert device == "1:3"
            assert int(file_system) != os.stat("/dev/null").st_dev
        with pytest.raises(RuntimeFailure, match='command "nope" not found'):
            await supervisor.exec("c", Process(args=("nope",)))
        await supervisor.update("c", Resources(memory_bytes=96 << 20, pids_max=3))
        (reading,) = await supervisor.stats()
        assert (reading.group.memory_limit_bytes, reading.group.pids_limit) == (96 << 20, 3)
        assert reading.group.memory_usage_bytes > 0
        await supervisor.pause("c")
        await supervisor.unpause("c")
        assert (await supervisor.stop("c", grace=0)).signal == 9
        await supervisor.remove("c")


@level4
async def test_terminals(lab: Lab, program: str) -> None:
    async with lab.supervisor() as supervisor:
        spec = lab.spec("sh", terminal=True, stdin=True, runtime=program)
        await supervisor.create("c", spec)
        async with await supervisor.attach("c") as session:
            await supervisor.start("c")
            assert session.terminal
            assert session.stdin is not None
            await session.stdin.send_all(b"echo $((40 + 2)); tty\n")
            assert "/dev/pts/0" in await read_until(session, "/dev/pts/0")
            process = Process(args=("sh", "-c", "stty size; read x; exit 3"), terminal=True)
            async with await supervisor.exec("c", process) as other:
                await read_until(other, " ")
                assert other.stdin is not None
                await other.stdin.send_all(b"\n")
                assert (await other.wait()).code == 3
            await session.stdin.send_all(b"exit 4\n")
            assert (await supervisor.wait("c")).code == 4
        assert "42" in await output(supervisor, "c")
        assert [n for n in os.listdir(lab.run_dir / "containers/c") if "console" in n] == []
        await supervisor.remove("c")


@level4
async def test_adopted_after_daemon_and_zygote_were_killed(lab: Lab, program: str) -> None:
    script = "i=0; while read line; do i=$((i+1)); echo $i $line; done; exit 9"
    async with lab.supervisor() as first:
        await first.create("c", lab.spec("sh", "-c", script, stdin=True, runtime=program))
        await first.start("c")
        pid = first.containers["c"].pid
        # An input that nobody holds ends with the zygote.
        way_in = os.open(f"/proc/{pid}/fd/0", os.O_WRONLY)
    kill_zygote(first.table.zygote_pid)
    os.write(way_in, b"between\n")
    async with lab.supervisor() as second:
        state = second.containers["c"]
        assert (state.status, state.pid) == (Status.RUNNING, pid)
        await wait_for_output(second, "c", "1 between")
        async with await second.exec("c", Process(args=("true",))) as session:
            assert (await session.wait()).code == 0
        async with await second.attach("c") as session:
            await session.close_stdin()
        os.close(way_in)
        assert (await second.wait("c")).code == 9
        await second.remove("c")
    assert host_picture(lab)["cgroups"] == []


@level4
async def test_a_paused_container_is_stopped_and_removed(lab: Lab, program: str) -> None:
    script = "trap 'exit 7' TERM; echo up; sleep 1000 & wait"
    async with lab.supervisor() as supervisor:
        for name in "cd":
            await supervisor.create(name, lab.spec("sh", "-c", script, runtime=program), start=True)
            await wait_for_output(supervisor, name, "up")
            await supervisor.pause(name)
        with trio.fail_after(maker.CALL_TIMEOUT / 2):
            assert (await supervisor.stop("c")).code == 7
            await supervisor.remove("d", force=True)
            await trio.lowlevel.checkpoint()
        await supervisor.remove("c")


@level4
async def test_the_umask_of_an_exec_and_the_mode_of_a_tmpfs(lab: Lab, program: str) -> None:
    mounts = (
        Mount(target="/etc", type="tmpfs", options=("noexec",), flags=("noatime", "sync")),
        Mount(target="/tmp", type="tmpfs", mode=0o710, data=("uid=7",), size_bytes=1 << 20),
    )
    script = "umask; stat -c '%a %u:%g' /etc /tmp"
    script += "; grep -c ' /etc .*noexec\\| /tmp .*1024k' /proc/mounts"
    process = lab.spec("sh", "-c", script, user=User(umask=0o077)).process
    async with lab.supervisor() as supervisor:
        await supervisor.create(
            "c", lab.spec("sleep", "1000", runtime=program, mounts=mounts), start=True
        )
        async with await supervisor.exec("c", process) as session:
            assert await read_all(session.stdout) == "0077\n1777 0:0\n710 7:0\n2\n"
        await supervisor.remove("c", force=True)
