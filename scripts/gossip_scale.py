"""Simulate gossip from 10 to 10,000 members; write the table and the plot of docs/benchmarks.md.

scripts/gossip-scale                      10, 100 and 1,000 members: ten minutes on two cores
scripts/gossip-scale --largest 10000      the whole of it: an hour, and 10 GB of memory
scripts/gossip-scale --keep FILE          add to what FILE has; a run that was broken off goes on
scripts/gossip-scale --write              also put table and plot into docs/

A run is a function of its scenario, size and seed; tests/swim/scale.py has those and checkers.
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import math
import os
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.swim import scale
from tests.swim.scale import Found

DOCS = Path(__file__).parent.parent / "docs"
SIZES = (10, 100, 1_000, 10_000)
#: size -> runs of a scenario from different seeds.
SEEDS = {10: 10, 100: 5, 1_000: 1, 10_000: 1}
BEGIN, END = "<!-- table -->\n", "<!-- end of table -->\n"


#: Size -> seconds that accuracy is looked at in a run: 17 member-hours at least at each size, and
#: longer than a suspicion lives. Among 10,000 one that nobody confirms lives for 89 s, which would
#: take hours to play; one that two confirm is over in 24 s.
WATCH = {10: 600, 100: 120, 1_000: 72, 10_000: 36}
#: So many leave at once, at most, and so many of 10,000 are cut off.
GONE_MAX = 100
CUT_MAX = 10
#: Each that stops is news five times: suspected, thrice confirmed, alive again. More of them among
#: 10,000 are more than the rate of a member carries.
STOPPED_MAX = 20


@dataclass(frozen=True, slots=True)
class Scenario:
    title: str
    play: Callable[[int, int], Found]


def crash(loss: float, size: int, seed: int) -> Found:
    if size < SIZES[-1]:
        return scale.crash(size, seed, loss=loss)
    return scale.crash(size, seed, loss=loss, before=2)


def weather(loss: float, size: int, seed: int) -> Found:
    seconds = WATCH[size]
    if size < SIZES[-1]:
        return scale.weather(size, seed, loss=loss, seconds=seconds)
    return scale.weather(size, seed, loss=loss, seconds=seconds, stopped=STOPPED_MAX)


def leave(size: int, seed: int) -> Found:
    return scale.leave(size, seed, min(size // 10, GONE_MAX))


def partition(size: int, seed: int) -> Found:
    if size < SIZES[-1]:
        return scale.partition(size, seed, size // 2)
    return scale.partition(size, seed, CUT_MAX, longer=5)


SCENARIOS = (
    Scenario("one falls silent", partial(crash, 0.0)),
    Scenario("one falls silent, 10 % of packets lost", partial(crash, 0.1)),
    Scenario("one falls silent, 30 % of packets lost", partial(crash, 0.3)),
    Scenario("10 % lost, 1 of 20 stopped for 5 s at a time (20 of 10,000)", partial(weather, 0.1)),
    Scenario("30 % lost, 1 of 20 stopped for 5 s at a time (20 of 10,000)", partial(weather, 0.3)),
    Scenario("a tenth leaves at once (100 of 10,000)", leave),
    Scenario("cut in two and healed (10 of 10,000 cut off)", partition),
)
#: Figures that are added up over the runs; of the others the median is shown.
SUMS = frozenset({"member-hours", "members falsely buried", "of the stopped, buried"})


def play(number: int, size: int, seed: int) -> Found:
    return SCENARIOS[number].play(size, seed)


def run(largest: int, workers: int, keep: Path | None) -> dict[tuple[int, int], list[Found]]:
    """Play everything that *keep* does not have."""
    results: dict[tuple[int, int], list[Found]] = defaultdict(list)
    kept = kept_in(keep)
    for (number, _, _), found in kept.items():
        results[number, found.members].append(found)
    jobs = [
        (number, size, seed)
        for size in SIZES
        for number in range(len(SCENARIOS))
        for seed in range(SEEDS[size])
        if size <= largest and (number, size, seed) not in kept
    ]
    with ProcessPoolExecutor(workers) as pool:
        pending = {pool.submit(play, *job): job for job in jobs}
        for done in as_completed(pending):
            number, size, seed = pending[done]
            found = done.result()
            results[number, size].append(found)
            if keep is not None:
                with keep.open("a") as file:
                    file.write(json.dumps([number, dataclasses.asdict(found)]) + "\n")
            for complaint in found.complaints:
                print(f"{SCENARIOS[number].title}, {size}, seed {seed}: {complaint}", flush=True)
    return results


def kept_in(keep: Path | None) -> dict[tuple[int, int, int], Found]:
    if keep is None or not keep.exists():
        return {}
    kept = {}
    for line in keep.read_text().splitlines():
        number, document = json.loads(line)
        found = Found(**document)
        kept[number, found.members, found.seed] = found
    return kept


def table(results: dict[tuple[int, int], list[Found]]) -> str:
    """Medians, in the order of the scenarios, as Markdown."""
    sizes = sorted({size for _, size in results})
    lines = [
        "| | " + " | ".join(f"{size:,}" for size in sizes) + " |",
        "| --- |" + " ---: |" * len(sizes),
    ]
    for number, scenario in enumerate(SCENARIOS):
        names = dict.fromkeys(
            name
            for (n, _), runs in results.items()
            if n == number
            for r in runs
            for name in r.figures
        )
        runs = [len(results.get((number, size), [])) or "" for size in sizes]
        lines.append(f"| **{scenario.title}**: runs | " + " | ".join(map(str, runs)) + " |")
        for name in names:
            cells = [cell(results.get((number, size), []), name) for size in sizes]
            lines.append(f"| {scenario.title}: {name} | " + " | ".join(cells) + " |")
    return "\n".join(lines) + "\n"


def cell(runs: Iterable[Found], name: str) -> str:
    values = [found.figures[name] for found in runs if name in found.figures]
    if not values:
        return ""
    value = sum(values) if name in SUMS else statistics.median(values)
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


#: What the plot shows: the names of figures of the first scenario, and their colours.
CURVES = {"suspected": "#999", "first verdict": "#36c", "all know": "#c33"}
WIDTH, HEIGHT, MARGIN = 640, 360, 56


def plot(results: dict[tuple[int, int], list[Found]]) -> str:
    """Seconds from the silence of a member over the size of the group, as SVG. Every run a dot."""
    sizes = sorted({size for number, size in results if number == 0})
    values = [f.figures[n] for s in sizes for f in results[0, s] for n in CURVES]
    top = math.ceil(max(values) / 5) * 5

    def x(size: int) -> float:
        span = math.log10(sizes[-1]) - math.log10(sizes[0]) or 1
        share = (math.log10(size) - math.log10(sizes[0])) / span
        return MARGIN + share * (WIDTH - 2 * MARGIN)

    def y(seconds: float) -> float:
        return HEIGHT - MARGIN - seconds / top * (HEIGHT - 2 * MARGIN)

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" '
        'font-family="sans-serif" font-size="12">',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
        f'<text x="{MARGIN}" y="24">seconds from the silence of a member, over the size of the '
        "group (preset lan)</text>",
    ]
    for seconds in range(0, top + 1, 5):
        parts += [
            f'<line x1="{MARGIN}" x2="{WIDTH - MARGIN}" y1="{y(seconds):.1f}" '
            f'y2="{y(seconds):.1f}" stroke="#ddd"/>'
            f'<text x="{MARGIN - 8}" y="{y(seconds) + 4:.1f}" text-anchor="end">{seconds}</text>'
        ]
    for size in sizes:
        parts += [
            f'<text x="{x(size):.1f}" y="{HEIGHT - MARGIN + 20}" text-anchor="middle">'
            f"{size:,}</text>"
        ]
    for row, (name, colour) in enumerate(CURVES.items()):
        medians = []
        for size in sizes:
            found = [run.figures[name] for run in results[0, size]]
            medians.append(f"{x(size):.1f},{y(statistics.median(found)):.1f}")
            parts += [
                f'<circle cx="{x(size):.1f}" cy="{y(v):.1f}" r="2" fill="{colour}" '
                'fill-opacity="0.4"/>'
                for v in found
            ]
        parts.append(
            f'<polyline points="{" ".join(medians)}" fill="none" stroke="{colour}" '
            'stroke-width="2"/>'
            f'<text x="{MARGIN + 12}" y="{MARGIN + 16 * row}" fill="{colour}">{name}</text>'
        )
    return "\n".join([*parts, "</svg>"]) + "\n"


def write(results: dict[tuple[int, int], list[Found]]) -> None:
    page = DOCS / "benchmarks.md"
    text = page.read_text()
    before, _, rest = text.partition(BEGIN)
    _, _, after = rest.partition(END)
    page.write_text(f"{before}{BEGIN}\n{table(results)}\n{END}{after}")
    (DOCS / "gossip-scale.svg").write_text(plot(results))


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/gossip-scale",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--largest", type=int, default=1_000, choices=SIZES)
    parser.add_argument("--workers", type=int, default=os.cpu_count(), metavar="N")
    parser.add_argument("--keep", type=Path, metavar="FILE", help="add to its results")
    parser.add_argument("--write", action="store_true", help="write the table and plot in docs/")
    options = parser.parse_args()
    began = time.monotonic()
    results = run(options.largest, options.workers, options.keep)
    print(table(results))
    print(f"{time.monotonic() - began:.0f} s")
    if options.write:
        write(results)
    return 1 if any(found.complaints for runs in results.values() for found in runs) else 0


if __name__ == "__main__":
    sys.exit(main())
