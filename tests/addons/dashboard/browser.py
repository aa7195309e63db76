"""Headless Chromium on a lab's LAN, for the dashboard's tests and its benchmark.

Playwright's calls block, so they and the lab need a thread each: see browse() and in_background().
With SWARMLET_SCREENSHOTS set to a directory, each view that is inspected is saved there.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Literal

import trio
from playwright.sync_api import Browser, Locator, expect, sync_playwright

from tests.lab import Host, Lab
from tests.lab.waiting import TIMEOUT

WEB = Path(__file__).parents[3] / "swarmlet/addons/dashboard/web"
AXE = WEB / "node_modules/axe-core/axe.min.js"
CHROMIUM = shutil.which("chromium")
PASSWORD = "correct horse"
SCREENSHOTS = os.environ.get("SWARMLET_SCREENSHOTS")
#: Each with its colour scheme and its width. The last two have all colours and both layouts.
LOOKS: dict[str, tuple[Literal["light", "dark"], int]] = {
    **({"light": ("light", 1280)} if SCREENSHOTS else {}),
    "phone": ("light", 360),
    "dark": ("dark", 1280),
}
_AXE_FINDINGS = """async () => (await axe.run({resultTypes: ["violations"]})).violations
    .filter((one) => ["serious", "critical"].includes(one.impact))
    .map((one) => `${one.id}: ${one.nodes[0].html} ${one.nodes[0].failureSummary}`)"""
_AT_REST = """async () => {
    scrollTo(0, 0);
    await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
    for (const one of document.getAnimations()) try { one.finish() } catch {}
    return document.documentElement.scrollWidth;
}"""


_background: list[trio.lowlevel.TrioToken] = []


@contextmanager
def chromium(lab: Lab) -> Iterator[Browser]:
    program = lab.folder / "chromium"
    program.write_text(
        f'#!/bin/sh\nexec {shlex.join([*lab.network.enter(), str(CHROMIUM)])} "$@"\n'
    )
    program.chmod(0o755)
    expect.set_options(timeout=1000 * TIMEOUT)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=["--disable-gpu"])
        try:
            yield browser
        finally:
            browser.close()


def close_pages(browser: Browser) -> None:
    """pytest shows what they had if the test has failed."""
    for context in browser.contexts:
        for page in context.pages:
            print(page.url, page.locator("body").aria_snapshot()[:8000], sep="\n")
        context.close()


async def browse(lab: Lab, visit: Callable[[Browser], None]) -> None:
    """Run *visit* in a thread. It reaches the lab through call() and on()."""

    def run() -> None:
        with chromium(lab) as browser:
            visit(browser)

    await trio.to_thread.run_sync(run)


@contextmanager
def in_background[T](manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
    """Enter *manager* in a thread with Trio, for tests that share it. They use call() and on()."""
    entered, leave = Future[T](), trio.Event()

    async def stay() -> None:
        async with manager as value:
            _background.append(trio.lowlevel.current_trio_token())
            entered.set_result(value)
            await leave.wait()

    with ThreadPoolExecutor(1) as pool:
        ended = pool.submit(trio.run, stay)
        ended.add_done_callback(
            lambda _: entered.done() or entered.set_exception(ended.exception())
        )
        value = entered.result()
        try:
            yield value
        finally:
            _background.pop().run_sync_soon(leave.set)
            ended.result()


def call[T](function: Callable[..., Awaitable[T]], *arguments: Any, **options: Any) -> T:
    """Run *function* in the lab's thread."""
    token = _background[-1] if _background else None
    return trio.from_thread.run(partial(function, *arguments, **options), trio_token=token)


def on(host: Host, *words: str, **options) -> str:
    """Run `swarmlet WORDS`, and return its output."""
    return call(host.run, "swarmlet", *words, **options).stdout


def get(host: Host, target: str) -> Any:
    answer = call(host.api, "GET", target)
    assert answer.status == 200, f"{target}: {answer.body!r}"
    return json.loads(answer.body)


class Visitor:
    """One user's browser, with cookies of its own and one tab."""

    def __init__(self, browser: Browser, address: str, session: Any = None) -> None:
        self.address = address
        self.context = browser.new_context(
            ignore_https_errors=True,
            viewport={"width": 1280, "height": 800},
            locale="en-GB",
            storage_state=session,
        )
        self.context.set_default_timeout(1000 * TIMEOUT)
        self.page = self.context.new_page()
        #: Exceptions, violations of the security policy, scripts' alerts, and foreign requests.
        self.faults: list[str] = []
        self.page.on("pageerror", lambda error: self.faults.append(str(error)))
        self.page.on("dialog", lambda dialog: self.faults.append(f"alert {dialog.message}"))
        self.page.on("console", self._note_message)
        self.page.on("request", self._note_request)

    def _note_message(self, message) -> None:
        is_refusal = re.match("Failed to load resource|WebSocket connection", message.text)
        if message.type == "error" and not is_refusal:
            self.faults.append(message.text)

    def _note_request(self, request) -> None:
        if not request.url.removeprefix("blob:").startswith(f"{self.address}/"):
            self.faults.append(f"request to {request.url}")

    def open(self, path: str = "") -> None:
        self.page.goto(f"{self.address}/ui/{path}")

    def sign_in(self, name: str, password: str = PASSWORD) -> None:
        self.fill(Name=name, Password=password)
        self.press("Sign in")

    def go(self, *links: str) -> None:
        """Follow a link of the navigation, and then links in the content."""
        navigation = self.page.get_by_role("navigation", name="Main")
        navigation.get_by_role("link", name=links[0]).click()
        self.sees_heading(links[0])
        for name in links[1:]:
            self.follow(name)

    def follow(self, name: str) -> None:
        self.main.get_by_role("link", name=name, exact=True).first.click()

    @property
    def main(self) -> Locator:
        return self.page.get_by_role("main")

    @property
    def dialog(self) -> Locator:
        return self.page.get_by_role("dialog")

    @property
    def _front(self) -> Locator:
        return self.dialog if self.dialog.count() else self.page.locator("body")

    def button(self, name: str) -> Locator:
        return self._front.get_by_role("button", name=name, exact=True)

    def press(self, name: str) -> None:
        self.button(name).first.click()

    def fill(self, **fields: str) -> None:
        for label, text in fields.items():
            self._front.get_by_label(label.replace("_", " "), exact=True).fill(text)

    def ask(self, action: str) -> Locator:
        """Press the button of *action*, and return its dialog."""
        self.press(action)
        expect(self.dialog).to_be_visible()
        return self.dialog

    def confirm(self, *, closes: bool = True) -> None:
        self.dialog.locator("[type=submit]").click()
        if closes:
            expect(self.dialog).to_have_count(0)

    def act(self, action: str, **fields: str) -> None:
        self.ask(action)
        self.fill(**fields)
        self.confirm()

    def attach(self, button: str, name: str, data: bytes) -> None:
        file: Any = {"name": name, "mimeType": "text/plain", "buffer": data}
        self.page.get_by_label(button).set_input_files(file)

    def row(self, name: str) -> Locator:
        cell = self.page.get_by_role("cell", name=name, exact=True)
        return self.main.get_by_role("row").filter(has=cell)

    def sees(self, text: str | re.Pattern[str]) -> None:
        expect(self.page.locator("body")).to_contain_text(text)

    def sees_heading(self, text: str) -> None:
        expect(self.page.get_by_role("heading", name=text, exact=True).first).to_be_visible()

    def inspect(self, name: str) -> None:
        """Nothing is wider than the screen, and axe-core finds nothing serious.

        That takes seconds, so it gets only one of the looks. The views have the same parts.
        """
        expect(self.page.locator(".skeleton")).to_have_count(0)
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(AXE.read_text())
        for look, (scheme, width) in LOOKS.items():
            self.page.emulate_media(color_scheme=scheme)
            self.page.set_viewport_size({"width": width, "height": 800})
            assert self.page.evaluate(_AT_REST) <= width, f"{name} is too wide in the look {look}"
            if SCREENSHOTS:
                is_whole = not self.dialog.count()
                self.page.screenshot(path=f"{SCREENSHOTS}/{name}-{look}.png", full_page=is_whole)
            if look == ("phone", "dark")[len(name) % 2]:
                findings = self.page.evaluate(_AXE_FINDINGS)
                assert not findings, f"{name} in the look {look}: {findings}"
        # Whatever users have named or logged has stayed text.
        assert self.page.locator("body :is(script, iframe, #injected)").count() == 0
        assert not self.faults, self.faults
