"""How soon does the dashboard show a swarm and its changes, and what do its viewers cost?

Chromium runs on the same machine as three managers, first with ten tasks and then with a thousand.
The viewers are tabs with the overview open. What they cost is the managers' processor time above
that at rest: of the daemons and the dashboard, not of the browser.
"""

from __future__ import annotations

import json
import statistics
import time
from collections.abc import Callable
from functools import partial

import trio
from playwright.sync_api import Browser, Page

from scripts.benchmarks.accounts import MIB, account, memory_of
from scripts.benchmarks.report import OURS, Report
from tests.addons.dashboard.browser import PASSWORD, Visitor, browse, on
from tests.e2e.cluster import Swarm, swarm

TASKS, VIEWERS, ROUNDS = 1000, 20, 5
#: Seconds over which processor time is measured: two of the pages' rounds for the status.
WINDOW = 30.0
#: Resolves with the time at which the page has the text, as the next frame is drawn.
_SHOWN_AT = """(text) => new Promise((done) => {
    const look = () => document.body?.textContent.includes(text)
        ? done(Date.now()) : requestAnimationFrame(look);
    look();
})"""
_BYTES = """() => ["navigation", "resource"].flatMap((type) => performance.getEntriesByType(type))
    .reduce((sum, one) => sum + one.transferSize, 0)"""
_NOTE_LONG_TASKS = """() => {
    window.longest = 0;
    new PerformanceObserver((list) => list.getEntries().forEach((one) => {
        window.longest = Math.max(window.longest, one.duration);
    })).observe({type: "longtask"});
}"""


async def measure(report: Report, side: str, *, quick: bool) -> None:
    if side != OURS:
        return
    async with swarm(managers=3, workers=0) as site:
        cli = partial(site.first.run, "swarmlet")
        await cli("user", "add", "anna", "--role", "admin", "--password-stdin", stdin=PASSWORD)
        await site.create("web", "--replicas", "10", command=("sleep", "99999"))
        await cli("dashboard", "enable")
        count = TASKS // 5 if quick else TASKS
        await browse(site.lab, partial(_measure, partial(report.add, side), site, count))


def _measure(add: Callable[..., None], site: Swarm, count: int, browser: Browser) -> None:
    visitor = Visitor(browser, f"https://{site.first.address}:9443")
    visitor.open()
    visitor.sign_in("anna")
    visitor.sees_heading("Overview")
    session = visitor.context.storage_state()
    visitor.context.close()

    def new_tab() -> Page:
        return browser.new_context(ignore_https_errors=True, storage_state=session).new_page()

    for tasks in 10, count:
        of = f"{tasks:,} tasks"
        on(site.first, "service", "scale", "--detach", f"web={tasks}")
        trio.from_thread.run(partial(site.wait_running, "web", tasks, within=900))
        time.sleep(WINDOW / 3)
        at_rest = _share_of_core(site)
        for _ in range(ROUNDS):
            began = time.monotonic()
            trio.from_thread.run(site.first.api, "GET", "/swarmlet/status")
            add(f"the status from the daemon, {of}", "s", time.monotonic() - began)
            page = new_tab()
            page.goto(f"{visitor.address}/ui/", wait_until="commit")
            shown_at = page.evaluate(_SHOWN_AT, "web×")
            seconds = (shown_at - page.evaluate("performance.timeOrigin")) / 1000
            add(f"first view, empty cache, {of}", "s", seconds)
            add(f"first view with its data, {of}", "KB", page.evaluate(_BYTES) / 1000)
            page.context.close()
        add(f"`swarmlet status`, {of}", "s", _status_seconds(site))

        page = new_tab()
        page.goto(f"{visitor.address}/ui/tasks")
        page.evaluate(_SHOWN_AT, "web.9")
        page.evaluate(_NOTE_LONG_TASKS)
        page.get_by_role("searchbox").press_sequentially("web.10 running", delay=100)
        page.get_by_role("searchbox").fill("")
        for number in range(ROUNDS):
            time.sleep(1)
            add(f"a change on screen, {of}", "s", _change_seconds(site, page, f"a{number}"))
        longest = page.evaluate("window.longest")
        add(f"the page's longest pause above 50 ms meanwhile, {of}", "ms", longest)
        page.context.close()
        on(site.first, "service", "rm", *(f"a{number}" for number in range(ROUNDS)))

        pages = [new_tab() for _ in range(VIEWERS)]
        for page in pages:
            page.goto(f"{visitor.address}/ui/")
            page.evaluate(_SHOWN_AT, "web×")
        time.sleep(WINDOW / 3)
        written = account(*site.hosts).written_bytes
        add(f"{VIEWERS} viewers, {of}", "% of a core", _share_of_core(site) - at_rest)
        written = account(*site.hosts).written_bytes - written
        add(f"written to the disks meanwhile, {of}", "bytes", written)
        (pid,) = (one.pid for one in site.first.processes() if "addons.dashboard" in one.command)
        add(f"the dashboard's memory (PSS) with them, {of}", "MiB", memory_of(pid)[1] / MIB)
        for page in pages:
            page.context.close()


def _share_of_core(site: Swarm) -> float:
    before = account(*site.hosts)
    time.sleep(WINDOW)
    return 100 * account(*site.hosts).cpu_since(before) / WINDOW


def _status_seconds(site: Swarm) -> float:
    """Timed inside of the host, since to enter it takes as long."""
    script = "a=$(date +%s%N); swarmlet status >/dev/null; echo $(($(date +%s%N) - a))"
    runs = (trio.from_thread.run(site.first.run, "sh", "-c", script) for _ in range(ROUNDS))
    return statistics.median(int(run.stdout) / 1e9 for run in runs)


def _change_seconds(site: Swarm, page: Page, name: str) -> float:
    """From the request that creates a service until its task is in the list."""
    container = {"Image": "busybox", "Command": ["sleep", "99999"], "Init": True}
    spec = {"Name": name, "TaskTemplate": {"ContainerSpec": container}}
    began = time.time()
    trio.from_thread.run(site.first.api, "POST", "/services/create", json.dumps(spec).encode())
    return float(page.evaluate(_SHOWN_AT, f"{name}.1")) / 1000 - began
