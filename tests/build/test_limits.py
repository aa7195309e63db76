"""Oversized input of a build is refused with its reason, and a command's output is bounded."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from swarmlet.build.buildkit.protocol import control
from swarmlet.build.buildkit.status import CLIPPED, WAITING_BYTES_MAX, Backlog, Status
from swarmlet.build.errors import DockerfileError
from swarmlet.build.progress import Began, Ended, Event, Planned, Said, Vertex
from tests.build.test_buildkit import PLUGINS, needs_buildx
from tests.build.yard import Yard
from tests.engine.box import box

#: Reads a Dockerfile from standard input with 400 MB of memory, and prints why it is refused.
EVALUATE = """
import resource, sys
from swarmlet.build.errors import BuildError
from swarmlet.build.evaluation import evaluate
from swarmlet.build.parser import read_dockerfile
from swarmlet.build.plan import make_plan
from swarmlet.images.config import ImageConfig
from swarmlet.images.manifest import Platform
resource.setrlimit(resource.RLIMIT_DATA, (400 << 20, 400 << 20))
try:
    dockerfile = read_dockerfile(sys.stdin.buffer.read())
    plan = make_plan(dockerfile, target="", arguments={}, platform=Platform("linux", "amd64"))
    evaluate(plan, plan.target, ImageConfig("amd64"))
except BuildError as error:
    print(error)
"""
LONG = "FROM a\nARG A=aaaaaaaa\n" + "ARG A=$A$A\n" * 16
OVERSIZED = {
    "doubling": (LONG + "ENV A=$A$A\n" * 60, "longer than 1048576 characters"),
    "doubling before FROM": ("ARG A=a\n" + "ARG A=$A$A\n" * 60 + "FROM a", "longer than 1048576"),
    "copies": (LONG + "".join(f"ARG B{n}=$A\n" for n in range(5000)), "come to more than"),
    "nesting": ("FROM a\nARG A=" + "${A:-" * 5000 + "}" * 5000, "20 variables in one another"),
    "long pattern": (LONG + "ARG B=${A#$A}", "a pattern has at most"),
    "many patterns": (LONG + "ARG B=" + "${A##*}" * 5000, "come to more than"),
    "flags": ("FROM a\nRUN " + "--a \\\n" * 100_000 + "true", "more than 1000 flags"),
}


@pytest.mark.parametrize("name", OVERSIZED)
def test_an_oversized_dockerfile_is_refused_in_one_line(name: str) -> None:
    text, complaint = OVERSIZED[name]
    command = [sys.executable, "-c", EVALUATE]
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=120)
    assert not done.stderr
    (line,) = done.stdout.splitlines()
    assert complaint in line


@pytest.mark.level4
async def test_too_many_layers_are_refused_before_any_step_runs(yard: Yard) -> None:
    hundred = "RUN echo ran; touch /$RANDOM\n" * 100
    with pytest.raises(DockerfileError, match=r":130:1: .* more than 128 layers"):
        await yard.build(f"FROM busybox AS a\n{hundred}FROM a\n{hundred}")
    assert not yard.events


@pytest.mark.level4
@pytest.mark.parametrize("line", ["RUN mkdir -p {}", "WORKDIR /{}", "COPY Dockerfile /{}"])
async def test_directories_that_are_too_deep_fail_their_step(yard: Yard, line: str) -> None:
    with pytest.raises(DockerfileError, match=r":2:1: .* nested deeper than 256"):
        await yard.build(f"FROM busybox\n{line.format('d/' * 300)}\n")
    assert not yard.engine.containers


@pytest.mark.parametrize(("size", "count"), [(65536, 300), (2, 30_000)])
def test_a_slow_client_gets_all_steps_and_the_end_of_their_output(size: int, count: int) -> None:
    status, backlog = Status("ref"), Backlog()
    events: list[Event] = [Planned((Vertex(1, "a", "RUN yes", True),)), Began(1)]
    events += [Said(1, b"y" * size)] * count + [Said(1, b"the reason"), Ended(1)]
    for event in events:
        backlog.add(status.take(event))
    waiting = []
    while backlog:
        waiting.append(backlog.take())
    assert sum(map(len, waiting)) < WAITING_BYTES_MAX
    messages = [control["StatusResponse"].FromString(data) for data in waiting]
    assert [bool(one.vertexes) for one in messages] == [True] * 2 + [False] * (
        len(messages) - 3
    ) + [True]
    assert (messages[2].logs[0].msg, messages[-2].logs[0].msg) == (CLIPPED, b"the reason")


@pytest.mark.level5
async def test_a_wrong_file_or_an_endless_stream_is_refused_in_one_line() -> None:
    async with box() as b:
        folder = b.lab.folder
        await b.host.run(
            "sh", "-c", f"cd {folder}; truncate -s 1G big; mkdir c; ln big c/.dockerignore"
        )
        for line, complaint in (
            ("swarmlet build - < big", "neither a tar file nor a Dockerfile"),
            ("yes | swarmlet build -f - c", "limit of 4 MiB"),
            ("swarmlet build -f big .", "limit of 4 MiB"),
            ("swarmlet build --secret id=a,src=/dev/zero c", "limit of 4 MiB"),
            ("echo FROM busybox | swarmlet build -f - c", ".dockerignore: is larger"),
            ("gzip -1 < /dev/zero | swarmlet build -q -", "not a tar file"),
            ("swarmlet image load big", "not a tar file"),
            ("swarmlet image load < /dev/zero", "not a tar file"),
            ("yes | swarmlet image load", "cannot be read"),
            ("swarmlet image import - < /dev/zero", "not a tar file"),
        ):
            script = f"cd {folder}; ulimit -d 400000; {line}"
            done = await b.host.run("sh", "-c", script, check=False)
            said = [one for one in done.stderr.splitlines() if "Broken pipe" not in one]
            assert (done.code, len(said)) == (1, 1), (line, done.stderr)
            assert complaint in said[0], line


@pytest.mark.level5
@needs_buildx
async def test_a_loud_command_does_not_grow_the_daemon() -> None:
    async with box() as b:
        folder = Path(b.lab.folder)
        (folder / "docker").mkdir()
        (folder / "docker/cli-plugins").symlink_to(PLUGINS)

        async def peak_after(command: str) -> tuple[int, str]:
            # Nobody reads what buildx prints at first, so it cannot keep up however fast it is.
            build = "docker buildx build --progress plain - 2>&1 | (sleep 2; tail -n 20)"
            words = ("env", f"DOCKER_CONFIG={folder}/docker", "sh", "-c", build)
            done = await b.host.run(*words, stdin=f"FROM busybox\nRUN {command}\n")
            peak = "awk '/VmHWM/ {print $2}' /proc/$(pgrep -of 'swarmlet[.]daemon')/status"
            return int((await b.host.run("sh", "-c", peak)).stdout) << 10, done.stdout

        before, _ = await peak_after("true")
        after, said = await peak_after("yes $(seq 200) | head -c 200000000; echo; echo end$((6*7))")
        assert "end42" in said
        assert after - before < 40 << 20
