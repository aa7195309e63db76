"""The scripts around the product: they parse, and what counts is counted."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tomllib
from pathlib import Path
from unittest.mock import Mock

import pytest

from scripts import levels, vm
from scripts.benchmarks.__main__ import NAMES, question
from scripts.benchmarks.accounts import account, size_of
from scripts.benchmarks.report import Report, save
from scripts.lowest import lowest
from swarmlet.cli.node_add import ADD_PACKAGES
from tests.lab import Lab, eventually
from tests.turns import EVERY_RUN, out_of_turn

ROOT = Path(__file__).parent.parent
SHELL = [
    path
    for path in [*(ROOT / "scripts").iterdir(), ROOT / ".ci" / "run"]
    if path.suffix == ".sh" or (path.is_file() and path.read_bytes().startswith(b"#!/bin/bash"))
]


@pytest.mark.parametrize("path", SHELL, ids=lambda path: path.name)
def test_shell_script_parses_and_is_executable(path: Path) -> None:
    subprocess.run(["bash", "-n", path], check=True)
    assert path.suffix == ".sh" or path.stat().st_mode & 0o111


def test_continuous_integration_is_the_test_script() -> None:
    assert "scripts/test" in (ROOT / ".ci" / "run").read_text()


SUITE = """
import pytest
def test_passes(): pass
def test_fails(): assert False
@pytest.fixture
def broken(): raise RuntimeError
def test_does_not_start(broken): pass
@pytest.mark.parametrize("n", range(3))
def test_is_skipped(n): pytest.skip("no kernel for it")
"""


def test_every_case_is_counted_and_every_skip_has_its_reason(tmp_path: Path) -> None:
    (tmp_path / "test_suite.py").write_text(SUITE)
    report = tmp_path / "report.xml"
    argv = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--junitxml={report}"]
    subprocess.run(argv, cwd=tmp_path, capture_output=True, check=False)
    result = levels.Result("a level")
    levels.read(report, result)
    assert (result.passed, result.failed, result.skipped) == (1, 2, 3)
    assert result.reasons == {"no kernel for it": 3}
    assert result.failures == [
        "test_suite::test_fails: assert False",
        'test_suite::test_does_not_start: failed on setup with "RuntimeError"',
    ]


def test_a_run_that_passed_nothing_has_failed(capsys: pytest.CaptureFixture[str]) -> None:
    assert levels.show([levels.Result("1", skipped=2)]) == 1
    assert levels.show([levels.Result("1", passed=2), levels.Result("2", failed=1)]) == 1
    assert levels.show([levels.Result("1", passed=2, skipped=1)]) == 0
    assert capsys.readouterr().out.splitlines()[-1] == "2 passed, 0 failed, 1 skipped"


def test_a_level_that_hangs_is_killed() -> None:
    assert levels.run(["python", "-c", "import time; time.sleep(600)"], 0.2) is None


@pytest.mark.level4
def test_a_level_that_is_killed_leaves_no_mount(tmp_path: Path) -> None:
    mount = f"mount -t tmpfs none {tmp_path} && touch {tmp_path}/inside && kill -9 $$"
    program = f"import os; os.execlp('sh', 'sh', '-c', {mount!r})"
    assert levels.run(["python", "-c", program], 60, own_mounts=True) == -signal.SIGKILL
    assert list(tmp_path.iterdir()) == []


def test_every_level_of_the_suite_is_run() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    marks = [
        mark.partition(":")[0] for mark in settings["tool"]["pytest"]["ini_options"]["markers"]
    ]
    others = {"level6", "costly"}  # one is run by hand, one is not a level
    assert {marks for marks, _ in levels.LEVELS.values()} >= set(marks) - others


def test_a_level_reads_only_its_own_files_and_loses_no_test_by_it(tmp_path: Path) -> None:
    def collect(*words: str) -> subprocess.CompletedProcess[str]:
        argv = [sys.executable, "-m", "pytest", "-q", "--collect-only", "-p", "tests.conftest"]
        return subprocess.run([*argv, *words, tmp_path], cwd=ROOT, capture_output=True, text=True)

    body = "import pytest\n@pytest.mark.{}\ndef test_it(): pass\n"
    (tmp_path / "test_named.py").write_text(body.format("level4"))
    (tmp_path / "test_hidden.py").write_text(body.format("__getattr__('level' + '4')"))
    said = collect("-m", "level4").stdout
    assert "test_named" in said
    assert "test_hidden" not in said
    whole = collect()
    assert whole.returncode
    assert "test_hidden.py::test_it: its file must name the mark level4" in whole.stderr


@pytest.mark.parametrize(
    ("file", "marks", "turns"),
    [
        ("e2e/test_jobs.py", {"level5"}, 2),
        ("e2e/test_jobs.py", {"level5", "costly"}, 1),
        ("e2e/test_jobs.py", set(), 6),
        ("e2e/test_upgrade.py", {"level5"}, 6),
        ("clients/test_clients.py", {"level5"}, 2),
        ("images/test_push.py", {"level5"}, 6),
    ],
)
def test_six_days_give_each_test_its_turns(file, marks, turns) -> None:
    path = Path("tests", file)
    items = [Mock(nodeid=str(path), path=path, get_closest_marker=marks.__contains__) for _ in "ab"]
    left = [item for day in range(6) for item in out_of_turn(items, day)]
    assert [6 - left.count(item) for item in items] == [turns, turns]
    assert all((ROOT / "tests" / "e2e" / name).exists() for name in EVERY_RUN)


def test_a_report_has_medians_and_the_ratio_of_ours_to_the_peers(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    report = Report("Docker Swarm")
    for ours, peer in ((1.0, 4.0), (3.0, 5.0), (2.0, 30.0)):
        report.add("swarmlet", "start", "s", ours)
        report.add("Docker Swarm", "start", "s", peer)
    report.add("swarmlet", "puts", "1/s", 5000.0, better="more")
    save(report, tmp_path / "figures.json")
    told = json.loads((tmp_path / "figures.json").read_text())
    assert told["rows"] == [
        {
            "row": "start",
            "unit": "s",
            "better": "less",
            "ours": 2.0,
            "peer": 5.0,
            "peer_name": "Docker Swarm",
            "ratio": 0.4,
            "runs": 3,
        },
        {
            "row": "puts",
            "unit": "1/s",
            "better": "more",
            "ours": 5000.0,
            "peer": None,
            "peer_name": "Docker Swarm",
            "ratio": None,
            "runs": 1,
        },
    ]
    assert told["machine"]["cpus"] >= 1
    assert told["commit"]
    lines = report.table().splitlines()
    assert lines[1].split() == ["start", "s", "2", "5", "0.4", "less", "3"]
    assert "swarmlet" in capsys.readouterr().out


def test_a_row_may_have_a_peer_of_its_own() -> None:
    report = Report("crun")
    for side, name in (("swarmlet", "a / crun"), ("crun", "a / crun"), ("runc", "a / runc")):
        report.add(side, name, "ms", 1.0)
    assert [row["peer_name"] for row in report.as_json()["rows"]] == ["crun", "runc"]


def test_every_benchmark_has_a_question_and_its_peer_a_package() -> None:
    packages = (ROOT / "scripts" / "benchmarks" / "peers.txt").read_text()
    assert {"swarm", "footprint"} <= set(NAMES)
    for name in NAMES:
        assert question(name).endswith("?")
        assert f"{name}: " in packages


@pytest.mark.level4
async def test_what_a_host_costs_is_counted_without_its_containers(tmp_path: Path) -> None:
    async with Lab(1) as lab:
        host = lab.hosts[0]
        assert account(host).processes == 0
        await host.popen("sleep", "600")
        await host.popen("unshare", "--pid", "--fork", "sleep", "600")
        await eventually(host.container_pids)
        counted = account(host)
        assert counted.processes == 2  # sleep and unshare, not what unshare contains
        assert 0 < counted.proportional_bytes <= counted.resident_bytes
        write = f"open('{host.state_dir}/x', 'wb').write(b'x' * 32768)"
        await host.popen(sys.executable, "-c", f"{write}; import time; time.sleep(600)")
        found = await eventually(
            lambda: account(host), until=lambda one: one.written_bytes >= 32768
        )
        assert found.cpu_since(counted) > 0
        assert counted.cpu_since(found) == 0, "a process that is gone takes nothing away"
    (tmp_path / "file").write_bytes(b"x" * 10_000)
    assert size_of(tmp_path) >= 10_000


def test_what_came_of_each_test_in_the_machine_is_noted_as_it_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(vm, "RESULTS", tmp_path / "results.json")
    names = [f"tests/test_a.py::test_{name}" for name in ("one[a b]", "two", "three")]
    progress = vm.Progress(names, dict.fromkeys(names, ""))
    progress.hear(b"tests/test_a.py::test_one[a b] PAS")
    assert not vm.RESULTS.exists()
    progress.hear(b"SED [ 33%]\r\ntests/test_a.py::test_two FAILED [ 66%]\r\n")
    # A test that passed, and cannot be cleared away.
    progress.hear(b"tests/test_a.py::test_one[a b] ERROR [ 66%]\r\n")
    assert list(json.loads(vm.RESULTS.read_text()).values()) == ["ERROR", "FAILED", ""]
    assert vm.show(progress) == 1
    said = capsys.readouterr().out
    assert "FAILED tests/test_a.py::test_two" in said
    assert "NOT RUN tests/test_a.py::test_three" in said


def test_the_lowest_versions_are_those_of_the_project_file() -> None:
    text = """
    [project]
    dependencies = ["trio>=0.27", "zstandard>=0.22; python_version < '3'", "rich<99,>=13.7"]
    [project.optional-dependencies]
    dev = ["pytest>=8.3", "ruff>=0.17"]
    """
    assert lowest(text) == ["trio==0.27", "rich==13.7", "pytest==8.3"]
    assert "trio" in lowest((ROOT / "pyproject.toml").read_text())[0]


def test_every_way_to_install_adds_what_the_package_recommends() -> None:
    control = (ROOT / "scripts/packaging/debian/control").read_text()
    recommended = re.search(r"(?m)^Recommends: (.*)", control)[1].replace(",", "")
    assert {"wireguard-go", "restic"} <= set(recommended.split())
    assert f"add {recommended} " in ADD_PACKAGES
    script = ". scripts/setup.sh; echo $packages_needed"
    assert recommended in subprocess.check_output(["bash", "-c", script], cwd=ROOT, text=True)


@pytest.mark.skipif(os.geteuid() != 0, reason="the scripts ask for root first")
@pytest.mark.parametrize("name", ["quickstart", "test"])
def test_a_script_first_asks_for_what_debian_lacks(tmp_path: Path, name: str) -> None:
    (ROOT / "scripts").copy_into(tmp_path, preserve_metadata=True)
    (programs := tmp_path / "bin").mkdir()
    for program in ("date", "dirname", "grep", "head", "id", "sed", "tr"):
        (programs / program).symlink_to(shutil.which(program))
    done = subprocess.run(
        [tmp_path / "scripts" / name], env={"PATH": programs}, capture_output=True
    )
    assert done.returncode == 1
    [line] = (done.stdout + done.stderr).decode().splitlines()
    assert "install micromamba, or else Python 3.15" in line
