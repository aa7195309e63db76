"""Real hosts in network namespaces, broken and mended while clients count what they are answered.

scripts/chaos                             three raft servers, every fault in any order, two minutes
scripts/chaos --servers 5 --minutes 60
scripts/chaos --faults loss full_disk     only these, of tests/raft/chaos.py
scripts/chaos --seed 4711                 the same faults in the same order (not the same timing)
scripts/chaos users --servers 5           a whole swarm and its users' mistakes
scripts/chaos upkeep                      a whole swarm that is changed while its hosts fail
scripts/chaos site --minutes 10           a site and its hub: is it true when they say "well"?

raft: the clients keep registers and lists. At the end the whole history must be linearizable, all
that was answered must be there, and all servers must have the same state.

users: wrong services, taken ports, containers that end while somebody works on them, failed
updates and power cuts (tests/e2e/chaos.py), beside a good service. It may lose no request but
those of a host without power, no daemon may end, and all that was made must be removable.

upkeep: roles, keys, secrets, networks and images change during crashes, power cuts and faults of
the network (tests/e2e/maintenance.py). Afterwards the swarm must become what was asked for by
itself.

site: two hosts and a witness run a shop with PostgreSQL. People deploy, drain, back up and restore
while power, networks, disks and processes fail (tests/chaos/steps.py). What a client outside sees
must agree with `status`, the alerts and the exit codes (tests/chaos/checks.py). It needs
PostgreSQL, restic and rclone, as scripts/test installs them, and leaves its logs in build/chaos.
"""

from __future__ import annotations

import argparse
import logging
import random
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

import trio

from tests.chaos import steps
from tests.chaos.site import running_site
from tests.e2e import maintenance
from tests.e2e.chaos import ROWS, bad_days
from tests.raft.chaos import FAULTS, cluster
from tests.raft.nodes import PRESETS

SERVERS = (3, 5)
MINUTES = 2.0
#: Answers while a fault lasts, and after it: a second or so.
ANSWERS = 400
EVIDENCE = Path(__file__).parent.parent / "build" / "chaos"


async def rage(options: argparse.Namespace, seed: int) -> None:
    rng = random.Random(seed)
    end = time.monotonic() + options.minutes * 60
    count = 0
    async with cluster(
        options.servers, seed=seed, preset=options.preset, answers=options.answers
    ) as chaos:
        while time.monotonic() < end:
            fault = rng.choice(options.faults)
            began = time.monotonic()
            await chaos.play([fault])
            count += 1
            seconds = time.monotonic() - began
            print(f"{fault:16s} {seconds:5.1f} s  {chaos.clients.answered} answers", flush=True)
    history = chaos.clients.history.operations
    unknown = sum(not operation.known for operation in history)
    print(
        f"{count} faults, {len(history)} operations, {unknown} of them with unknown outcome: "
        "linearizable, and nothing that was answered is lost"
    )


async def blunder(options: argparse.Namespace, seed: int) -> None:
    end = time.monotonic() + options.minutes * 60
    rng = random.Random(seed)
    async with bad_days(options.servers, seed=seed) as days:
        while time.monotonic() < end:
            row = rng.choice(options.faults)
            began = time.monotonic()
            await days.play(row)
            seconds = time.monotonic() - began
            print(f"{row:16s} {seconds:5.1f} s  {days.client.answered} answers", flush=True)
    failures, made = len(days.client.failures), dict(days.counts)
    print(
        f"{days.client.answered} requests answered, {failures} lost, all to the power cuts; "
        f"wrong services: {made}; all is removed, and no daemon ended"
    )


async def keep_up(options: argparse.Namespace, seed: int) -> None:
    end = time.monotonic() + options.minutes * 60
    async with maintenance.upkeep(options.servers, seed=seed) as swarm:
        while time.monotonic() < end:
            chores, faults = swarm.draw(options.faults)
            began = time.monotonic()
            await swarm.play(chores, faults)
            seconds = time.monotonic() - began
            print(f"{seconds:5.1f} s  {', '.join(chores)} during {', '.join(faults)}", flush=True)
    print("after each round the swarm was as asked for")


async def run_site(options: argparse.Namespace, seed: int) -> None:
    async with running_site(seed, EVIDENCE / str(seed)) as site:
        began, count = site.now(), 0
        for round_ in steps.rounds(seed, options.faults):
            if site.now() - began >= options.minutes * 60:
                break
            await steps.play(site, round_)
            count += 1
        await steps.finish(site)
        minutes, requests = (site.now() - began) / 60, site.timeline.requests
    rows = sum(not request.error for request in requests)
    print(
        f"{count} rounds in {minutes:.1f} minutes, {rows} of {len(requests)} rows acknowledged, "
        f"{len(site.backups)} backups restored: no violation"
    )


def parse(arguments: list[str] | None = None) -> argparse.Namespace:
    summary, _, rest = (__doc__ or "").partition("\n")
    parser = argparse.ArgumentParser(
        prog="scripts/chaos",
        description=summary,
        epilog=rest,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("what", nargs="?", default="raft", choices=PARTS, help="default: raft")
    parser.add_argument("--servers", type=int, default=3, choices=SERVERS)
    parser.add_argument("--minutes", type=float, default=MINUTES)
    parser.add_argument("--faults", nargs="+", metavar="FAULT", help="only these; default: all")
    parser.add_argument("--preset", choices=PRESETS, default="default", help="raft's timing")
    parser.add_argument("--answers", type=int, default=ANSWERS, help="while a fault lasts")
    parser.add_argument("--seed", type=int)
    options = parser.parse_args(arguments)
    _, faults = PARTS[options.what]
    options.faults = options.faults or list(faults)
    if unknown := set(options.faults) - set(faults):
        parser.error(f"--faults: not one of {options.what}: {', '.join(sorted(unknown))}")
    return options


Story = Callable[[argparse.Namespace, int], Awaitable[None]]
PARTS: dict[str, tuple[Story, Collection[str]]] = {
    "raft": (rage, FAULTS),
    "users": (blunder, ROWS),
    "upkeep": (keep_up, maintenance.FAULTS),
    "site": (run_site, (*steps.CHORES, *steps.FAULTS)),
}


async def until_terminated(scenario: Story, options: argparse.Namespace, seed: int) -> bool:
    """Return whether *scenario* has ended. SIGTERM cancels it, so that it undoes its faults."""
    async with trio.open_nursery() as nursery:

        async def watch() -> None:
            with trio.open_signal_receiver(signal.SIGTERM) as signals:
                await anext(signals)
                nursery.cancel_scope.cancel()

        nursery.start_soon(watch)
        await scenario(options, seed)
        nursery.cancel_scope.cancel()
        return True
    return False


def main() -> int:
    options = parse()
    seed = options.seed
    if seed is None:
        seed = random.SystemRandom().randrange(1 << 32)
    print(f"--seed {seed} replays the order of the faults", flush=True)
    logging.basicConfig(level=logging.WARNING)
    scenario, _ = PARTS[options.what]
    return 0 if trio.run(until_terminated, scenario, options, seed) else 1


if __name__ == "__main__":
    sys.exit(main())
