"""What do 100 and 1,000 sites cost their hub, and how soon does it reach all of them?

The hub is a real daemon on a lab host. The sites are real agents with real connections, all in one
process on a second host (fleet_sites.py); only their daemons are left out.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path

import trio

from scripts.benchmarks.accounts import account
from scripts.benchmarks.report import OURS, Report
from swarmlet.addons.fleet.multiplexer import PING_SECONDS
from tests.lab import Host, Lab, eventually

SITES = str(Path(__file__).with_name("fleet_sites.py"))


async def measure(report: Report, side: str, *, quick: bool) -> None:
    if side != OURS:
        return
    async with Lab(2) as lab:
        hub, sites = lab.hosts
        await hub.start_daemon()
        await hub.wait_ready()
        await hub.run("swarmlet", "init")
        await hub.run("swarmlet", "fleet", "init", "--address", hub.address)
        token = (await hub.run("swarmlet", "fleet", "token", "-q")).stdout.strip()
        empty, joined = account(hub).resident_bytes, 0
        for count in (100,) if quick else (100, 1000):
            await sites.popen(sys.executable, "-P", SITES, token, str(joined), str(count))
            joined = count
            await _wait_connected(hub, count)
            await _measure_idle(report, side, hub, count)
            per_site = (account(hub).resident_bytes - empty) / count / 1000
            report.add(side, f"hub memory a site, {count} sites", "KB", per_site)
            for _ in range(5):
                began = time.perf_counter()
                await hub.run("swarmlet", "fleet", "ls")
                report.add(side, f"fleet ls, {count} sites", "s", time.perf_counter() - began)
            await _measure_commands(report, side, lab, count)


async def _measure_commands(report: Report, side: str, lab: Lab, count: int) -> None:
    """The CPU time still says something when other programs keep the machine busy."""
    hub, sites = lab.hosts

    async def timed(name: str, line: str) -> str:
        at_hub, at_sites, began = account(hub), account(sites), time.perf_counter()
        done = await hub.run("bash", "-c", f"TIMEFORMAT='%U %S'; time {line}", within=600)
        report.add(side, f"{name}, {count} sites", "s", time.perf_counter() - began)
        for part, seconds in (
            ("command", sum(map(float, done.stderr.split()[-2:]))),
            ("hub", account(hub).cpu_since(at_hub)),
            ("sites", account(sites).cpu_since(at_sites)),
        ):
            report.add(side, f"{name}: CPU of the {part}, {count} sites", "s", seconds)
        return done.stdout

    said = await timed("--sites all status", "swarmlet --sites all status")
    assert said.count("All is well.") == count, said
    file = hub.folder / "site.yaml"
    file.write_text(f"alerts: {{ops: {{to: 'https://alerts.example.com/{count}'}}}}\n")
    await timed("change of settings", f"swarmlet fleet configure -f {file} --waves 100% --soak 0")
    states = await hub.run("swarmlet", "fleet", "ls", "--format", "{{.Settings}}")
    assert states.stdout.split() == ["current"] * count, states.stdout


async def _wait_connected(hub: Host, count: int) -> None:
    async def look() -> int:
        await trio.sleep(2)
        listed = json.loads((await hub.api("GET", "/swarmlet/fleet/sites")).body)
        return sum(site["Verdict"] == "well" for site in listed)

    await eventually(look, until=lambda found: found == count, within=600)


async def _traffic(host: Host) -> int:
    lines = (await host.run("cat", "/proc/net/dev")).stdout.splitlines()
    (words,) = (line.split() for line in lines if "eth0:" in line)
    return int(words[1]) + int(words[9])


async def _measure_idle(report: Report, side: str, hub: Host, count: int) -> None:
    seconds, traffic, before = 2 * PING_SECONDS, await _traffic(hub), account(hub)
    await trio.sleep(seconds)
    after, daily = account(hub), (await _traffic(hub) - traffic) / count / seconds * 86_400 / 1e6
    report.add(side, f"traffic of an idle site, {count} sites", "MB/day", daily)
    written = after.written_bytes - before.written_bytes
    report.add(side, f"hub disk writes, {count} idle sites", "bytes", written)
    report.add(side, f"hub CPU, {count} idle sites", "%", 100 * after.cpu_since(before) / seconds)
