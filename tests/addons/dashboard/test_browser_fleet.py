"""The dashboard of a hub in Chromium: its fleet, a rollout, and the pages of its sites."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest
from playwright.sync_api import Browser, expect

from tests.addons.dashboard.apitypes import check_types
from tests.addons.dashboard.browser import (
    PASSWORD,
    Visitor,
    call,
    chromium,
    close_pages,
    get,
    in_background,
    on,
)
from tests.addons.dashboard.test_browser import MARKUP, NEEDS_BROWSER
from tests.e2e.cluster import Swarm, a_few_at_once
from tests.e2e.test_fleet import start, wait_for
from tests.e2e.test_fleet_machines import power_on
from tests.lab import Host, Lab

pytestmark = [pytest.mark.level5, pytest.mark.costly, NEEDS_BROWSER]

COMPOSE = """
services:
  web:
    image: busybox
    command: [sh, -c, "echo at ${SWARMLET_SITE:-the desk}; ${THEN:-sleep 1000}"]
    stop_grace_period: 1ms
    deploy: {update_config: {monitor: 2s}, rollback_config: {monitor: 1ms}}
"""


@dataclass
class Fleet:
    browser: Browser
    hub: Host
    north: Host
    ship: Host
    lab: Lab

    def visit(self, name: str, path: str) -> Visitor:
        visitor = Visitor(self.browser, f"https://{self.hub.address}:9443")
        visitor.open(path)
        visitor.sign_in(name)
        return visitor

    def deploy(self, stack: str, compose: str, *options: str) -> None:
        timing = "--waves=1", "--soak=1s", "--timeout=20s"
        on(self.hub, "fleet", "deploy", "-c-", *timing, *options, stack, stdin=compose)


@asynccontextmanager
async def hub_and_sites() -> AsyncIterator[Lab]:
    async with Lab(4) as lab:
        hub, north, south, ship = lab.hosts
        await a_few_at_once(start, lab.hosts)
        await a_few_at_once(lambda host: host.run("swarmlet", "init"), lab.hosts)
        await Swarm(lab).load_busybox()
        await Swarm(lab).load_busybox(north)
        await hub.run("swarmlet", "dashboard", "enable")
        add = "swarmlet", "user", "add", "--password-stdin", "--role"
        for name, role in ("anna", "admin"), ("otto", "operator"):
            await hub.run(*add, role, name, stdin=PASSWORD)
        await hub.run("swarmlet", "fleet", "init", "--address", hub.address)
        token = (await hub.run("swarmlet", "fleet", "token", "-q")).stdout.strip()
        await north.run("swarmlet", "fleet", "join", token, "--name=north", "--label=ring=canary")
        await south.run("swarmlet", "fleet", "join", token, "--name=south")
        await ship.run("swarmlet", "fleet", "join", token, "--name=ship", "--view-only")
        await wait_for(hub, north="well", south="well", ship="well")
        yield lab


@pytest.fixture(scope="module")
def shared() -> Iterator[Fleet]:
    with in_background(hub_and_sites()) as lab, chromium(lab) as browser:
        hub, north, _, ship = lab.hosts
        yield Fleet(browser, hub, north, ship, lab)


@pytest.fixture
def fleet(shared: Fleet) -> Iterator[Fleet]:
    yield shared
    close_pages(shared.browser)


def test_a_rollout_is_steered(fleet: Fleet) -> None:
    anna = fleet.visit("anna", "fleet")
    fleet.deploy("shop", COMPOSE, "--detach")
    expect(anna.row("shop")).to_contain_text(re.compile("Complete.*2/2"))
    anna.follow("shop")
    anna.sees("Revision 1")
    expect(anna.button("Roll back")).to_have_count(0)
    on(fleet.hub, "fleet", "update", "--env-add", "THEN_2=false", "north")
    fleet.deploy("shop", COMPOSE.replace("THEN", "THEN_2"), "--detach")
    anna.sees("It has halted at north: ")
    anna.inspect("rollout")
    lists = {"Rollout[]": "/swarmlet/fleet/stacks", "Site[]": "/swarmlet/fleet/sites"}
    check_types({name: get(fleet.hub, target) for name, target in lists.items()})
    anna.act("Resume")
    anna.act("Pause")
    expect(anna.row("north")).to_contain_text("Failed")
    anna.ask("Skip")
    anna.confirm()
    expect(anna.row("south")).to_contain_text(re.compile("Deployed *2"))
    anna.sees("Complete")

    # A dialog that was open meanwhile does not withdraw a newer revision.
    on(fleet.hub, "fleet", "update", "--env-rm", "THEN_2", "north")
    anna.ask("Roll back")
    fleet.deploy("shop", COMPOSE.replace("echo at", "echo now at"), "--detach")
    anna.confirm(closes=False)
    expect(anna.dialog.get_by_role("alert")).to_be_visible()
    anna.press("Cancel")
    anna.sees("Revision 3")
    anna.act("Roll back")
    anna.sees("Rolled back")
    expect(anna.row("south")).to_contain_text(re.compile("Deployed *2"))

    anna.go("History")
    anna.sees(re.compile("swarmlet updated the rollout of shop[^→]*Phaserolling→halted"))
    anna.sees("Skippednorth")
    anna.open("sites/south/history")
    anna.sees("Hub revision1→2")
    expect(anna.main).not_to_contain_text("Credentials")


def test_a_site_is_managed_through_the_hub(fleet: Fleet) -> None:
    anna = fleet.visit("anna", "fleet")
    anna.follow("north")
    anna.sees("Site north")
    anna.go("Stacks", "Deploy a stack")
    anna.fill(Stack_name="own", Compose_file=COMPOSE)
    anna.press("Show the plan")
    anna.act("Deploy")
    anna.sees("The deployment has succeeded.")
    assert anna.page.url.startswith(f"{anna.address}/ui/sites/north/stacks/own")
    assert on(fleet.hub, "service", "ls", "-q") == ""
    anna.inspect("site")
    anna.go("Services", "own_web", "History")
    anna.sees(re.compile("anna created service own_web[^·]*· at the hub"))
    anna.follow("Logs")
    anna.page.get_by_role("searchbox").fill("DESK")
    expect(anna.page.get_by_role("log").locator("mark")).to_have_text("desk")
    anna.go("Tasks", "own_web.1", "Terminal")
    anna.press("Connect")
    screen = anna.page.locator(".xterm-rows")
    expect(screen).to_contain_text("#")
    anna.page.keyboard.type(f"echo '{MARKUP}' $((6 * 7))\n")
    expect(screen).to_contain_text(f"{MARKUP} 42")
    anna.page.get_by_role("link", name="Site north").click()
    anna.sees_heading("Fleet")

    otto = fleet.visit("otto", "sites/north/services/own_web")
    otto.sees_heading("own_web")
    otto.act("Scale", Replicas="2")
    otto.sees("2/2")
    on(fleet.hub, "user", "update", "--role=viewer", "otto")
    expect(otto.button("Scale")).to_have_count(0)


def test_a_machine_is_approved(fleet: Fleet) -> None:
    anna = fleet.visit("anna", "")
    anna.go("Machines")
    anna.sees("No machine is waiting")
    text = call(fleet.hub.run, "swarmlet", "fleet", "provision").stdout
    box = call(fleet.lab.add_host)
    call(power_on, box, "/etc/swarmlet/enroll.toml", text)
    expect(anna.row("Waiting")).to_contain_text(box.address)
    check_types({"Machine[]": get(fleet.hub, "/swarmlet/fleet/machines")})
    anna.ask("Approve")
    anna.fill(Site="ship", Name_of_the_node="till2", Labels="till=2")
    anna.inspect("approval")
    anna.confirm(closes=False)
    anna.sees("only to view")
    anna.fill(Site="south")
    anna.confirm()
    expect(anna.row("Done")).to_contain_text("Worker of south")
    anna.inspect("machines")
    assert get(fleet.hub, "/swarmlet/fleet/sites/south/api/nodes/till2")["Spec"]["Labels"] == {
        "till": "2"
    }
    assert not anna.faults


def test_a_user_who_is_limited_to_sites_sees_only_those(fleet: Fleet) -> None:
    user = {"Name": "nora", "Role": "viewer", "Sites": "ring=canary", "Password": PASSWORD}
    call(fleet.hub.api, "POST", "/swarmlet/users", json.dumps(user).encode())
    nora = fleet.visit("nora", "")
    expect(nora.row("north")).to_contain_text("No backups")
    expect(nora.row("south")).to_have_count(0)
    expect(nora.page.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(
        "Fleet"
    )
    nora.follow("north")
    nora.sees_heading(fleet.north.name)
    assert not nora.faults


def test_a_site_that_allows_only_viewing_goes_silent(fleet: Fleet) -> None:
    anna = fleet.visit("anna", "sites/ship/stacks")
    anna.sees("Site, view only ship")
    anna.sees("swarmlet --site ship stack deploy")
    expect(anna.main.get_by_role("link", name="Deploy a stack")).to_have_count(0)
    on(fleet.ship, "leave", "--force")
    anna.sees("The connection to ship is lost. This is how things stood at")
    anna.page.reload()
    anna.sees("The connection to ship is lost. The hub last heard of it on")
    anna.follow("look at the fleet")
    expect(anna.main.get_by_role("table", name="sites")).to_contain_text(re.compile("ship *Silent"))
    anna.inspect("fleet")
