"""Run the checks and the test levels, and count every skip aloud.

Exit 0 only if nothing failed. A level that has no test to run says so.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
import xml.etree.ElementTree as ElementTree
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from tests.seeds import VARIABLE, run_seed

ROOT = Path(__file__).parent.parent
LOWEST = ROOT / "build" / "lowest" / "bin" / "pytest"

#: name -> the tools in it. All run, so that one run shows all that is wrong.
CHECKS = {
    "format": ["ruff", "format", "--check", "--quiet", "."],
    "lint": ["ruff", "check", "--quiet", "."],
    "types": ["mypy"],
    # Its format, lint, types and tests, and that the built files are those of the sources.
    "the dashboard's pages": ["npm", "--prefix", "swarmlet/addons/dashboard/web", "run", "check"],
    # A part that calls each library: what the lowest versions lack shows at its first use.
    "lowest versions of the libraries": [
        str(LOWEST),
        # One worker, so that xdist is called too: each further one reads all the tests again.
        *("-q", "-p", "no:cacheprovider", "-n", "1", "-m", "not level4 and not level5"),
        *(
            "tests/cli",
            "tests/identity",
            "tests/images/test_registry.py",
            "tests/util/test_codec.py",
        ),
        *("tests/addons/scan", "tests/stack"),
    ],
}
#: level -> which tests, and after how many minutes a run of it counts as hung: several times
#: what it takes on two idle cores.
LEVELS = {
    "1-2": ("not level3 and not level4 and not level5 and not level6", 30),
    "3": ("level3", 10),
    "4": ("level4", 30),
    "5": ("level5", 55),
}
#: With --long they have so many times as long.
LONG_FACTOR = 3
ABOUT = {
    "1-2": "rules, laws and golden scripts",
    "3": "simulated clusters",
    "4": "the real kernel",
    "5": "real daemons and clients",
}
#: level -> processes that share its tests. Hosts of a lab mostly wait: for timeouts, for a grace
#: period, for a boot. Level 4 shares one kernel's names, and is about its costs.
PROCESSES = {"1-2": 2, "3": 2, "5": 5}
#: level -> how they share them. Those of level 5 are long, and come one at a time, the longest
#: first (tests/conftest.py). Those of an xdist_group share a site that takes long to make.
SHARING = {
    "1-2": ("--dist", "worksteal"),
    "3": ("--dist", "worksteal"),
    "5": ("--dist", "loadgroup"),
}
#: The levels that change nothing of the kernel.
BESIDE_4 = ("1-2", "3")
#: The levels whose tests mount something.
MOUNTING = ("4", "5")
#: How much of a failure's reason the last lines repeat: often they are all that is kept of a run.
REASON_CHARACTERS = 600
#: Pytest's exit code for "no test was collected".
NO_TESTS = 5

_sessions: set[int] = set()  # of the commands that run
_interrupted = threading.Event()


@dataclass
class Result:
    name: str
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    seconds: float = 0.0
    reasons: Counter[str] = field(default_factory=Counter)
    remark: str = ""
    failures: list[str] = field(default_factory=list)

    def line(self) -> str:
        counts = f"{self.passed:6d} passed {self.failed:4d} failed {self.skipped:4d} skipped"
        return f"{self.name:38s} {counts} {self.seconds:7.1f} s {self.remark}".rstrip()


def run(
    argv: list[str], seconds: float, *, own_mounts: bool = False, out: IO[str] | None = None
) -> int | None:
    """Run a command in a session of its own; None if it had to be killed for taking too long.

    With *own_mounts*, whatever it mounts is gone when it ends, even if it is killed.
    """
    own = Path(sys.executable).parent / argv[0]
    command = [str(own) if own.exists() else argv[0], *argv[1:]]  # npm may be the machine's
    if own_mounts:
        command = ["unshare", "--mount", "--propagation", "slave", *command]
    with subprocess.Popen(
        command, cwd=ROOT, start_new_session=True, stdout=out, stderr=out
    ) as process:
        _sessions.add(process.pid)
        try:
            if _interrupted.is_set():  # a thread beside has gone on to its next command
                raise KeyboardInterrupt
            return process.wait(seconds)
        except subprocess.TimeoutExpired:
            _kill(process.pid)
            return None
        except BaseException:
            _interrupted.set()
            for session in list(_sessions):  # an interrupt does not reach the threads beside
                _kill(session)
            raise
        finally:
            _sessions.discard(process.pid)


def _kill(session: int) -> None:
    """Hosts of a lab end with their owner: the lifelines break."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(session, signal.SIGKILL)


def check(name: str, out: IO[str] | None = None) -> Result:
    print(f"\n== {name}: {' '.join(CHECKS[name])}", file=out, flush=True)
    began = time.monotonic()
    code = run(CHECKS[name], 600, out=out)
    result = Result(name, seconds=time.monotonic() - began)
    result.passed, result.failed = (1, 0) if code == 0 else (0, 1)
    return result


def level(name: str, arguments: list[str], out: IO[str] | None = None, part: str = "") -> Result:
    """With *out* it runs beside another level: in one process, and its words go there."""
    title = f"level {name}: {ABOUT[name]}" + (part and f", {part}")
    print(f"\n== {title}", file=out, flush=True)
    marks, minutes = LEVELS[name]
    minutes *= LONG_FACTOR if os.environ.get("SWARMLET_LONG") else 1
    result = Result(title)
    began = time.monotonic()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        report = Path(folder, "report.xml")
        # In its usual folder pytest also clears up after earlier runs, and fails if it cannot.
        argv = ["pytest", "-q", "-m", marks, f"--junitxml={report}", f"--basetemp={folder}/tests"]
        argv += [*arguments, f"--part={part}"] if part else arguments
        if name in PROCESSES and out is None:
            argv += ["-n", str(PROCESSES[name]), *SHARING[name]]
        code = run(argv, minutes * 60, own_mounts=name in MOUNTING and os.geteuid() == 0, out=out)
        if report.exists():
            read(report, result)
    result.seconds = time.monotonic() - began
    if code is None:
        result.failed += 1
        result.remark = f"KILLED: not done in {minutes} minutes"
    elif code == NO_TESTS:
        result.remark = "NO TEST RAN"
    elif code and not result.failed:
        result.failed += 1
        result.remark = f"pytest: exit {code}"
    return result


def levels(chosen: list[str], arguments: list[str], checks: Sequence[str] = ()) -> list[Result]:
    """Level 4 waits for the kernel half of the time: BESIDE_4 and *checks* run meanwhile.

    So do its tests of the overlay, which stay in their own network namespaces.
    """
    if "4" not in chosen:
        return [*map(check, checks), *(level(name, arguments) for name in chosen)]

    def aside(names: Sequence[str], part: str = "") -> tuple[list[Result], str]:
        with tempfile.TemporaryFile("a+") as out:
            found = [
                check(name, out) if name in CHECKS else level(name, arguments, out, part)
                for name in names
            ]
            out.seek(0)
            return found, out.read()

    jobs = [checks, *([name] for name in BESIDE_4 if name in chosen)]
    results = []
    with ThreadPoolExecutor(1 + len(BESIDE_4)) as threads:
        overlay = threads.submit(aside, ["4"], "overlay")
        running = [threads.submit(aside, names) for names in jobs]
        others = level("4", arguments, part="others")
        for job in (*running, overlay):
            found, said = job.result()
            results += found
            print(said, end="", flush=True)
    later = (name for name in chosen if name not in (*BESIDE_4, "4"))
    return [*results, others, *(level(name, arguments) for name in later)]


def read(report: Path, result: Result) -> None:
    """Count the cases in pytest's own report."""
    for case in ElementTree.parse(report).iter("testcase"):
        problems = [child for child in case if child.tag in ("failure", "error")]
        if problems:
            result.failed += 1
            why = " ".join(problems[0].get("message", "").split())[:REASON_CHARACTERS]
            result.failures.append(f"{case.get('classname')}::{case.get('name')}: {why}")
        elif (skipped := case.find("skipped")) is not None:
            result.skipped += 1
            result.reasons[skipped.get("message", "no reason given")] += 1
        else:
            result.passed += 1


def show(results: list[Result]) -> int:
    print()
    for result in results:
        print(result.line())
    for result in results:
        for reason, count in result.reasons.most_common():
            print(f"SKIPPED {count} in {result.name}: {reason}")
    for result in results:
        for failure in result.failures:
            print(f"FAILED {failure}")
    failed = sum(result.failed for result in results)
    passed = sum(result.passed for result in results)
    skipped = sum(result.skipped for result in results)
    print(f"{passed} passed, {failed} failed, {skipped} skipped")
    return 1 if failed or not passed else 0


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/test",
        description="Install what the tests need, then check and test. Also: --fresh-venv makes "
        "the virtual environment anew, --python NAME takes another interpreter.",
    )
    parser.add_argument(
        "--level", action="append", choices=LEVELS, help="only this level, without the checks"
    )
    parser.add_argument("--seed", type=int, help="replay the random tests of a run from its seed")
    parser.add_argument(
        "--long", action="store_true", help="also what takes minutes and is left out otherwise"
    )
    parser.add_argument("-k", dest="expression", help="only tests whose names match, as in pytest")
    parser.add_argument("pytest", nargs="*", help="after --: more arguments for pytest")
    options = parser.parse_args()
    # A shell has what it starts in the background ignore the interrupts that some tests send.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # Without compiled files each of a dozen runs of pytest spends ten seconds on reading the tests.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    arguments = list(options.pytest)
    if options.expression:
        arguments += ["-k", options.expression]
    if options.seed is not None:
        os.environ[VARIABLE] = str(options.seed)
    if options.long:
        os.environ["SWARMLET_LONG"] = "1"
    print(f"--seed {run_seed()} replays what is random in this run")  # and all processes share it
    chosen = options.level or list(LEVELS)
    checks = [] if options.level or options.expression else list(CHECKS)
    if os.geteuid() != 0:
        print("\nNOT ROOT: levels 4 and 5 are skipped, for they are about the real kernel")
    return show(levels(list(dict.fromkeys(chosen)), arguments, checks))


if __name__ == "__main__":
    sys.exit(main())
