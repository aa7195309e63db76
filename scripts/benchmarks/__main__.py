"""scripts/bench: pick a benchmark, run it, print its table, write its JSON."""

from __future__ import annotations

import argparse
import importlib
import shutil
import sys
from functools import partial
from pathlib import Path
from types import ModuleType

import trio

from scripts.benchmarks.report import OURS, Report, save
from tests.lab import LabError

#: name -> (peer, the program by which the peer is known to be there)
NAMES = {
    "raft": ("etcd", "etcd"),
    "gossip": ("serf", "serf"),
    "container": ("crun", "crun"),
    "swarm": ("Docker Swarm", "dockerd"),
    "footprint": ("Docker Swarm", "dockerd"),
    "loops": ("a tenth", "true"),
    "logs": ("a tenth", "true"),
    "overlay": ("a tenth", "true"),
    "traffic": ("Docker Swarm", "dockerd"),
    "build": ("Docker", "dockerd"),
    "functions": ("docker run", "dockerd"),
    "ingress": ("Traefik", "traefik"),
    "pods": ("containerd", "containerd"),
    "vm": ("a container", "true"),
    "wasm": ("a program", "true"),
    "volumes": ("plain", "true"),
    "dashboard": ("nothing", "true"),
    "fleet": ("nothing", "true"),
}


def module_of(name: str) -> ModuleType:
    return importlib.import_module(f"scripts.benchmarks.{name}")


def question(name: str) -> str:
    return (module_of(name).__doc__ or "").strip().splitlines()[0]


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench", description=__doc__)
    parser.add_argument("name", nargs="?", choices=NAMES, metavar="NAME", help=", ".join(NAMES))
    parser.add_argument("--quick", action="store_true", help="one round of everything")
    parser.add_argument(
        "--rounds",
        type=int,
        default=1,
        metavar="N",
        help="measure both sides N times, in turns, and print medians: for a busy machine",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the figures there too")
    parser.add_argument("--only", choices=("ours", "peer"), help="measure one side only")
    parser.add_argument("--long", action="store_true", help="raft: a log of 1,000,000 entries too")
    parser.add_argument(
        "--part",
        metavar="PART",
        action="append",
        help="only that of build, gossip, raft or swarm",
    )
    options = parser.parse_args()
    if options.part and options.name not in ("build", "gossip", "raft", "swarm"):
        parser.error("--part: only build, gossip, raft and swarm have parts")
    if options.rounds < 1:
        parser.error("--rounds: at least 1")
    if options.name is None:
        for name in NAMES:
            print(f"{name:10s} against {NAMES[name][0]:13s} {question(name)}")
        return 0
    peer, program = NAMES[options.name]
    report = Report(peer)
    sides = [
        side for side, word in ((OURS, "ours"), (peer, "peer")) if options.only in (None, word)
    ]
    if peer in sides and shutil.which(program) is None:
        report.remark(f"no {program} on this machine: the peer is not measured")
        sides.remove(peer)
    report.sides = sides
    measure = module_of(options.name).measure
    if options.long:
        measure = partial(measure, long=True)
    if options.part:
        measure = partial(measure, part=",".join(options.part))
    code = 0
    for side in sides * options.rounds:
        try:
            trio.run(partial(measure, report, side, quick=options.quick))
        except (LabError, AssertionError) as error:
            report.remark(f"{side} failed: {error}")
            code = 1
    print("\n" + report.table())
    if options.json:
        save(report, options.json)
    return code


if __name__ == "__main__":
    sys.exit(main())
