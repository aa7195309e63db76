"""Run tests in a virtual machine, file by file, and keep what came of each."""

from __future__ import annotations

import argparse
import contextlib
import io
import json
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Sequence
from itertools import groupby
from pathlib import Path

import pytest
import trio

from tests.lab.machine import IMAGES, Machine
from tests.lab.network import LabError
from tests.seeds import VARIABLE, run_seed

ROOT = Path(__file__).parent.parent
RESULTS = IMAGES / "results.json"
#: They need what not every kernel has: WireGuard, SCTP, ipvlan, VLANs, and rules that clear DF.
NETWORKS = [
    f"tests/overlay/test_{name}.py"
    for name in ("tunnel", "sctp", "clashes", "lan", "mesh_by_ipv6", "large_datagrams")
]
DEFAULT = ["tests/runtime", "tests/engine/test_export_commit_diff.py", *NETWORKS, "-m", "level4"]
#: Of level 5 only what needs this kernel: daemons are slow there.
WITH_DAEMONS = ["tests/engine/test_ipvlan.py"]
STORIES = ["tests", "-m", "level6"]
#: Seconds for the tests of one file: the slowest takes a tenth on an idle core.
FILE_SECONDS = 3600.0
#: `-v` of pytest: the test, what came of it, how far it is.
LINE = re.compile(r"^(tests/\S+?\.py::.+?) (PASSED|FAILED|ERROR|SKIPPED|XFAIL|XPASS)\b")
SKIP = re.compile(r"^SKIPPED \[\d+\] (.*)")
GOOD = ("PASSED", "SKIPPED", "XFAIL")


class Collector:
    """A plugin of pytest that only wants to know which tests there are."""

    def __init__(self) -> None:
        self.found: list[str] = []

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self.found = [item.nodeid for item in session.items]


def collect(arguments: Sequence[str]) -> list[str]:
    """Return the names of the tests that *arguments* choose."""
    collector = Collector()
    with contextlib.redirect_stdout(io.StringIO()) as said:
        code = pytest.main(["--collect-only", "-q", *arguments], plugins=[collector])
    if code or not collector.found:
        sys.exit(f"{said.getvalue()}vm: no tests are chosen by: {' '.join(arguments)}")
    return collector.found


class Progress:
    """Hears what pytest says in the machine, shows a line for each test, and notes it on disk."""

    def __init__(self, tests: Sequence[str], results: dict[str, str]) -> None:
        self.tests = tests
        self.results = results
        self.reasons: Counter[str] = Counter()
        self._began = time.monotonic()
        self._rest = b""
        self._done = 0

    def hear(self, part: bytes) -> None:
        *lines, self._rest = (self._rest + part).split(b"\n")
        for line in lines:
            self._take(line.decode(errors="replace").rstrip("\r"))

    def _take(self, line: str) -> None:
        if found := LINE.match(line):
            self.note(found[1], found[2])
        elif found := SKIP.match(line):
            self.reasons[found[1]] += 1

    def note(self, test: str, outcome: str) -> None:
        if test not in self.results or self.results[test] == "":
            self._done += 1
        # A test that passed may still fail while it is cleared away.
        if self.results.get(test) != "FAILED":
            self.results[test] = outcome
        minutes, seconds = divmod(int(time.monotonic() - self._began), 60)
        place = f"{self._done:3d}/{len(self.tests)}"
        print(f"{minutes:3d}:{seconds:02d} {place} {outcome:7s} {test}", flush=True)
        RESULTS.write_text(json.dumps(self.results, indent=1))


async def run(tests: Sequence[str], progress: Progress) -> None:
    """Run *tests* in machines; one that hangs costs a test, and the others get a new machine."""
    left = list(tests)
    while left:
        print(f"== booting, {len(left)} tests to run", flush=True)
        try:
            async with Machine() as machine:
                said = await machine.run("cat", "/proc/uptime", "/sys/fs/cgroup/cgroup.controllers")
                print(f"== up after {said.stdout.replace(chr(10), ' s, cgroup v2: ', 1)}", end="")
                for _, group in groupby(list(left), lambda test: test.partition("::")[0]):
                    names = list(group)
                    await _run_file(machine, names, progress)
                    left = [test for test in left if test not in names]
        except LabError as error:
            print(error)
            hung = next((test for test in left if not progress.results[test]), left[0])
            progress.note(hung, "FAILED")
            left = [test for test in left if not progress.results[test]]


async def _run_file(machine: Machine, names: Sequence[str], progress: Progress) -> None:
    command = "cd /opt/tree && mkdir -p /var/tmp/tests && exec python3 -m pytest -v --color=no"
    command += ' --tb=short -rs -p no:cacheprovider --basetemp=/var/tmp/tests/base "$@"'
    seed = f"{VARIABLE}={run_seed()}"  # the names of some tests have numbers that come of it
    environment = ["env", "TMPDIR=/var/tmp/tests", seed, "bash", "-c", command, "pytest"]
    done = await machine.run(
        *environment, *names, check=False, within=FILE_SECONDS, hear=progress.hear
    )
    if done.code:
        print(done.stdout, flush=True)
    for name in names:
        if not progress.results[name]:
            progress.note(name, "FAILED")  # it never came to it: the text above says why


def show(progress: Progress) -> int:
    of = {test: progress.results[test] or "NOT RUN" for test in progress.tests}
    outcomes = Counter(of.values())
    bad = [test for test, outcome in of.items() if outcome not in GOOD]
    print()
    for reason, count in progress.reasons.most_common():
        print(f"SKIPPED {count}: {reason}")
    for test in bad:
        print(f"{of[test]} {test}")
    print(", ".join(f"{count} {outcome.lower()}" for outcome, count in outcomes.most_common()))
    if bad:
        print("again those that did not pass: scripts/vm --resume")
    return bool(bad)


def stories(*arguments: str) -> int:
    """The tests that run here and drive a machine."""
    pytest = sys.executable, "-m", "pytest", "-v", "-s"
    return subprocess.run([*pytest, *STORIES, *arguments]).returncode


async def shell() -> None:
    """Do what is typed, line by line."""
    async with Machine() as machine:
        print("a line is a command, as root; control-D ends the machine")
        while True:
            print("machine# ", end="", flush=True)
            line = await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True)
            if not line:
                return
            await machine.run("bash", "-c", line, check=False, hear=sys.stdout.buffer.write)


async def traffic(arguments: Sequence[str]) -> int:
    """Measure where Docker has IPVS and IPsec, by a clock that other work does not disturb."""

    def show(part: bytes) -> None:
        sys.stdout.buffer.write(part.partition(b"\0")[0])  # behind that is the exit code
        sys.stdout.buffer.flush()

    async with Machine() as machine:
        # Hosts of a lab cannot do either for themselves.
        await machine.run("modprobe", "-a", "br_netfilter", "ip_vs", "xfrm_user", "esp4")
        await machine.run("sysctl", "net.ipv4.ip_forward=1")
        command = 'cd /opt/tree && exec python3 -um scripts.benchmarks traffic --quick "$@"'
        words = "env", "SWARMLET_TRAFFIC_SECONDS=0.3", "bash", "-c", command, "bench", *arguments
        return (await machine.run(*words, check=False, within=2 * FILE_SECONDS, hear=show)).code


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/vm", add_help=False)
    parser.add_argument("--resume", action="store_true")
    parser.add_argument("--stories", action="store_true")
    parser.add_argument("--shell", action="store_true")
    parser.add_argument("--traffic", action="store_true")
    options, arguments = parser.parse_known_args()
    arguments = [word for word in arguments if word != "--"]
    if options.shell:
        trio.run(shell)
        return 0
    if options.traffic:
        return trio.run(traffic, arguments)
    if options.stories:
        return stories(*arguments)
    results: dict[str, str] = {}
    if options.resume:
        if not RESULTS.exists():
            sys.exit("vm: there is no run to resume")
        results = json.loads(RESULTS.read_text())
        files = sorted({test.partition("::")[0] for test in results})
        there = set(collect([file for file in files if Path(file).exists()]))
        results = {test: outcome for test, outcome in results.items() if test in there}
        bad = [test for test, outcome in results.items() if outcome not in GOOD]
        left = [test for test in bad if not results[test]]
        tests = [*left[1:], *left[:1]] or bad  # the one that was cut off last: it may be long
        if not tests:
            sys.exit("vm: the last run is complete, and all of it passed")
    else:
        tests = collect(arguments) if arguments else [*collect(DEFAULT), *collect(WITH_DAEMONS)]
    results |= dict.fromkeys(tests, "")
    RESULTS.write_text(json.dumps(results, indent=1))
    progress = Progress(tests, results)
    trio.run(run, tests, progress)
    failed = show(progress)
    return failed if arguments or options.resume else max(failed, stories())


if __name__ == "__main__":
    sys.exit(main())
