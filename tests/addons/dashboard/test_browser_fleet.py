"""The dashboard of a hub in Chromium: its fleet, a rollout, and the pages of its sites."""

from __future__ import annotations

import re

import pytest
import trio
from playwright.sync_api import Browser, expect

from tests.addons.dashboard.browser import PASSWORD, Visitor, browse, on
from tests.addons.dashboard.test_browser import MARKUP, NEEDS_BROWSER
from tests.e2e.cluster import Swarm, a_few_at_once
from tests.e2e.test_fleet import start, wait_for
from tests.lab import Lab

pytestmark = [pytest.mark.level5, pytest.mark.costly, NEEDS_BROWSER]

COMPOSE = """
services:
  web:
    image: busybox
    command: [sh, -c, "echo at ${SWARMLET_SITE:-the desk}; ${THEN:-sleep 1000}"]
    stop_grace_period: 1ms
    deploy: {update_config: {monitor: 2s}, rollback_config: {monitor: 1ms}}
"""


async def test_a_fleet_in_a_browser():
    async with Lab(4) as lab:
        hub, north, south, ship = lab.hosts
        await a_few_at_once(start, lab.hosts)
        for host in lab.hosts:
            await host.run("swarmlet", "init")
        await Swarm(lab).load_busybox()
        await hub.run("swarmlet", "dashboard", "enable")
        add = "swarmlet", "user", "add", "--password-stdin", "--role"
        for name, role in ("anna", "admin"), ("vera", "viewer"):
            await hub.run(*add, role, name, stdin=PASSWORD)

        def deploy(compose: str) -> None:
            options = "--waves=1", "--soak=1s", "--timeout=20s", "--detach"
            on(hub, "fleet", "deploy", "-c-", *options, "shop", stdin=compose)

        def tell(browser: Browser) -> None:
            anna = Visitor(browser, f"https://{hub.address}:9443")
            anna.open()
            anna.sign_in("anna")
            anna.sees_heading("All is well")
            navigation = anna.page.get_by_role("navigation", name="Main")
            expect(navigation).not_to_contain_text("Fleet")
            on(hub, "fleet", "init", "--address", hub.address)
            anna.go("Fleet")
            anna.sees("No site has joined yet")

            token = on(hub, "fleet", "token", "-q").strip()
            on(north, "fleet", "join", token, "--name=north", "--label=ring=canary")
            on(south, "fleet", "join", token, "--name=south")
            on(ship, "fleet", "join", token, "--name=ship", "--view-only")
            trio.from_thread.run(lambda: wait_for(hub, north="well", south="well", ship="well"))
            anna.sees("3 sites: 3 well")
            a_rollout_is_steered(anna, deploy, hub)
            a_site_is_managed(anna, hub, north)

            # A site that allows only viewing offers nothing else, and a silent one comes first.
            anna.open("sites/ship/stacks")
            anna.sees("Site, view only ship")
            anna.sees("swarmlet --site ship stack deploy")
            expect(anna.main.get_by_role("link", name="Deploy a stack")).to_have_count(0)
            on(ship, "leave", "--force")
            anna.sees("The connection to ship is lost.")
            anna.follow("see when the site was last heard of")
            order = re.compile("ship *Silent.*north *Warning.*south *Well")
            expect(anna.main.get_by_role("table", name="sites")).to_contain_text(order)
            anna.sees("Stack shop has drifted from fleet revision 1")
            anna.inspect("fleet")

            vera = Visitor(browser, anna.address)
            vera.open("fleet/shop")
            vera.sign_in("vera")
            vera.sees("Revision 2")
            expect(vera.button("Roll back")).to_have_count(0)
            vera.open("sites/north/services/shop_web")
            expect(vera.row("shop_web.1").first).to_be_visible()
            expect(vera.button("Scale")).to_have_count(0)

        await browse(lab, tell)


def a_rollout_is_steered(anna: Visitor, deploy, hub) -> None:
    deploy(COMPOSE)
    expect(anna.row("shop")).to_contain_text(re.compile("Complete.*2/2"))
    on(hub, "fleet", "update", "--env-add", "THEN_2=false", "north")
    deploy(COMPOSE.replace("THEN", "THEN_2"))
    anna.follow("shop")
    anna.sees("It has halted at north: ")
    anna.inspect("rollout")
    anna.act("Resume")
    anna.act("Pause")
    expect(anna.row("north")).to_contain_text("Failed")
    anna.ask("Skip")
    anna.confirm()
    expect(anna.row("south")).to_contain_text(re.compile("Deployed *2"))
    anna.sees("Complete")
    anna.act("Roll back")
    expect(anna.row("south")).to_contain_text(re.compile("Deployed *1"))


def a_site_is_managed(anna: Visitor, hub, north) -> None:
    anna.go("Fleet", "north")
    anna.sees("Site north")
    anna.sees_heading(north.name)
    anna.inspect("site")
    anna.go("Services", "shop_web", "Logs")
    expect(anna.page.get_by_role("log")).to_contain_text("at north")
    anna.page.reload()
    anna.act("Scale", Replicas="2")
    anna.go("Tasks", "shop_web.2", "Terminal")
    anna.press("Connect")
    screen = anna.page.locator(".xterm-rows")
    expect(screen).to_contain_text("#")
    anna.page.keyboard.type(f"echo '{MARKUP}' $((6 * 7))\n")
    expect(screen).to_contain_text(f"{MARKUP} 42")

    pinned = on(
        north, "service", "inspect", "-f{{.Spec.TaskTemplate.ContainerSpec.Image}}", "shop_web"
    )
    anna.go("Stacks", "Deploy a stack")
    anna.fill(Stack_name="own", Compose_file=COMPOSE.replace("busybox", pinned.strip()))
    anna.press("Show the plan")
    anna.sees_heading("Plan for own")
    anna.act("Deploy")
    expect(anna.row("own_web")).to_contain_text("1/1")
    assert anna.page.url == f"{anna.address}/ui/sites/north/stacks/own"
    assert on(hub, "service", "ls", "-q") == ""
    assert "anna (at the hub)" in on(north, "service", "history", "own_web")
    anna.page.get_by_role("link", name="Site north").click()
    anna.sees_heading("Fleet")
