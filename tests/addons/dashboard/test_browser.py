"""Every view and action in Chromium, with each role, on three managers of which two are lost.

It is one story, so that its chapters share a lab.
"""

from __future__ import annotations

import json
import re
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio
from playwright.sync_api import Browser, expect

from tests.addons.dashboard.browser import AXE, CHROMIUM, PASSWORD, Visitor, browse, on
from tests.e2e.cluster import Swarm, swarm
from tests.lab import Host, eventually

NEEDS_BROWSER = pytest.mark.skipif(
    not (CHROMIUM and AXE.exists()), reason="no Chromium or axe-core: scripts/test gets them"
)
pytestmark = [pytest.mark.level5, NEEDS_BROWSER]

MARKUP = "<img id=injected src=x onerror=alert(1)><script>alert(2)</script>"
SECRET = "hunter2"
COMPOSE = f"""
services:
  web:
    image: busybox
    init: true
    command: [sh, /run.sh]
    configs: [{{source: run, target: /run.sh}}]
    environment: {{DB_PASSWORD: "${{PASSWORD}}", BANNER: "{MARKUP}"}}
    ports: ["8080:80"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    deploy:
      replicas: 2
      labels: {{"{MARKUP.replace("=", "")}": "{MARKUP}", swarmlet.routes: shop.example.com 80}}
      update_config: {{parallelism: 0, monitor: 1s}}
      rollback_config: {{parallelism: 0, monitor: 1s}}
  migrate:
    image: busybox
    command: ["true"]
  db:
    image: busybox
    init: true
    command: [sleep, "9999"]
    volumes: ["data:/data"]
configs:
  run: {{file: ./run.sh}}
volumes:
  data:
"""
RUN = b"""echo "$BANNER"; echo "cache is cold" >&2
httpd -p 80; n=0; while sleep 1; do n=$((n + 1)); echo "GET /cart/$n 200"; done
"""


@dataclass
class Story:
    site: Swarm
    browser: Browser
    address: str
    admin: Visitor

    def cli(self, *words: str, **options) -> str:
        return on(self.site.first, *words, **options)

    def spec(self, service: str = "shop_web"):
        return json.loads(self.cli("service", "inspect", service))[0]["Spec"]

    def visitor(self, name: str) -> Visitor:
        visitor = Visitor(self.browser, self.address)
        visitor.open()
        visitor.sign_in(name)
        visitor.sees_heading("Overview")
        return visitor

    def host(self, name: str) -> Host:
        return next(host for host in self.site.hosts if host.name == name)


async def test_the_dashboard_in_a_browser():
    async with swarm(managers=3, workers=0) as site:
        floating = f"{site.first.address.rpartition('.')[0]}.100"
        await site.first.run("swarmlet", "floating-ip", "add", floating)
        await site.first.run("swarmlet", "tag", "busybox", "busybox:2")
        await eventually(lambda: holder_of(site.first), until=bool)
        said = (await site.first.run("swarmlet", "dashboard", "enable")).stdout
        address, link = f"https://{floating}:9443", said.split()[-1]
        assert link.startswith(f"{address}/ui/welcome#")

        def tell(browser: Browser) -> None:
            story = Story(site, browser, address, Visitor(browser, address))
            the_first_admin_signs_up(story, link)
            for chapter in CHAPTERS:
                print(time.strftime("%X"), chapter.__name__)
                chapter(story)

        await browse(site.lab, tell)


async def holder_of(host: Host) -> str:
    (found,) = json.loads((await host.api("GET", "/swarmlet/floating-ips")).body)
    return found["Holder"]["Name"] if found["Holder"] else ""


def the_first_admin_signs_up(story: Story, link: str) -> None:
    anna = story.admin
    anna.page.goto(link)
    anna.fill(Name="anna", Password=PASSWORD, Repeat_it="another one")
    anna.press("Create account")
    anna.sees("The two passwords differ.")
    anna.inspect("welcome")
    anna.fill(Repeat_it=PASSWORD)
    anna.press("Create account")
    anna.sees_heading("All is well")
    assert anna.page.url == f"{story.address}/ui/"
    (cookie,) = anna.context.cookies()
    assert (cookie["secure"], cookie["httpOnly"], cookie["sameSite"]) == (True, True, "Strict")
    loaded = anna.page.evaluate("performance.getEntriesByType('resource').map((one) => one.name)")
    assert [name.rpartition("/")[2] for name in loaded if name.endswith(".js")] == ["app.js"]

    late = Visitor(story.browser, story.address)
    late.page.goto(link)
    late.fill(Name="late", Password=PASSWORD, Repeat_it=PASSWORD)
    late.press("Create account")
    expect(late.page.get_by_role("alert")).to_contain_text("invitation")
    late.context.close()


def empty_views_say_what_to_do(story: Story) -> None:
    anna = story.admin
    for view, advice in (
        ("Stacks", "swarmlet stack deploy"),
        ("Services", "swarmlet service create"),
        ("Volumes", "A volume is created when"),
        ("Routes", "--route-add"),
        ("Alerts", "swarmlet alert add"),
    ):
        anna.go(view)
        anna.sees(advice)
    anna.inspect("alerts-empty")
    for path, text in ("services/nothing", "no such service"), ("nowhere", "no such page"):
        anna.open(path)
        anna.sees(text)
    anna.open("tasks/nothing")
    anna.sees("no such task")
    anna.inspect("not-found")


def a_stack_is_deployed_after_its_plan(story: Story) -> None:
    anna = story.admin
    anna.go("Stacks", "Deploy a stack")
    anna.fill(Stack_name="shop", Compose_file=COMPOSE.replace("./run.sh", "/etc/passwd"))
    anna.press("Show the plan")
    expect(anna.page.get_by_role("alert")).to_contain_text("not among the uploaded files")
    anna.inspect("deploy-refused")

    for label, name, data in (
        ("Open a", "compose.yaml", COMPOSE.encode()),
        ("Attach", "run.sh", RUN),
    ):
        anna.page.get_by_label(label).set_input_files(
            {"name": name, "mimeType": "text/plain", "buffer": data}
        )
    expect(anna.button("Remove run.sh")).to_be_visible()
    anna.fill(Variables=f"PASSWORD={SECRET}")
    anna.press("Show the plan")
    anna.sees_heading("Plan for shop")
    expect(anna.main.get_by_role("listitem").filter(has_text="shop_web")).to_contain_text("Create")
    anna.inspect("deploy")
    assert story.cli("service", "ls", "-q") == ""
    anna.act("Deploy")
    anna.sees_heading("shop")
    expect(anna.row("shop_migrate")).to_contain_text("Completed")
    expect(anna.row("shop_web")).to_contain_text("2/2")
    assert f"DB_PASSWORD={SECRET}" in story.spec()["TaskTemplate"]["ContainerSpec"]["Env"]
    anna.inspect("stack")


def every_list_shows_the_stack(story: Story) -> None:
    anna = story.admin
    for view, row, text in (
        ("Stacks", "shop", "3/3"),
        ("Services", "shop_web", "8080 → 80"),
        ("Tasks", "shop_web.2", "Running"),
        ("Nodes", "h1", "Leader"),
        ("Volumes", "shop_data", "shop_db"),
        ("Routes", "shop.example.com", "shop_web"),
    ):
        anna.go(view)
        expect(anna.row(row)).to_contain_text(text)
        anna.inspect(view.lower())
    anna.sees("The ingress is off")

    # The search is in the URL, so a reload and Back keep it.
    anna.go("Tasks")
    anna.page.get_by_role("searchbox").fill("shop_db")
    anna.page.reload()
    expect(anna.main.get_by_role("row")).to_have_count(2)
    anna.follow("shop_db.1")
    anna.sees_heading("shop_db.1")
    anna.page.go_back()
    expect(anna.page.get_by_role("searchbox")).to_have_value("shop_db")


def a_service_has_logs_graphs_and_settings(story: Story) -> None:
    anna = story.admin
    anna.go("Services", "shop_web")
    expect(anna.row("shop_web.1")).to_be_visible()
    anna.inspect("service")
    anna.follow("Logs")
    log = anna.page.get_by_role("log")
    for task in "shop_web.1", "shop_web.2":
        expect(log).to_contain_text(task + MARKUP)
    newest = max(map(int, re.findall(r"/cart/(\d+)", log.inner_text())), default=0)
    expect(log).to_contain_text(f"/cart/{newest + 2} ")
    anna.page.get_by_role("searchbox").fill("IS COLD")
    expect(log.locator(".line")).to_have_count(2)
    expect(log.locator("mark").first).to_have_text("is cold")
    with anna.page.expect_download() as download:
        anna.press("Download these lines")
    assert Path(download.value.path()).read_text().count("cache is cold\n") == 2
    anna.page.get_by_role("searchbox").fill("")
    anna.press("Pause")
    anna.inspect("logs")

    anna.follow("Graphs")
    expect(anna.page.locator("figure canvas")).to_have_count(4)
    expect(anna.page.locator("figure", has_text="Memory")).to_contain_text(re.compile(r"\d [KM]iB"))
    anna.inspect("graphs")
    anna.follow("Settings")
    anna.sees(f"DB_PASSWORD{SECRET}")
    anna.sees(MARKUP.replace("=", "") + MARKUP)
    anna.inspect("settings")


def an_admin_opens_a_terminal(story: Story) -> None:
    anna = story.admin
    anna.go("Tasks", "shop_web.2")
    expect(anna.page.get_by_role("log")).to_contain_text(MARKUP)
    anna.follow("Terminal")
    anna.press("Connect")
    screen = anna.page.locator(".xterm-rows")
    expect(screen).to_contain_text("#")
    anna.page.keyboard.type('echo "$BANNER" $((6 * 7)); stty size\n')
    expect(screen).to_contain_text(re.compile(re.escape(f"{MARKUP} 42") + r"\s*\d\d \d\d"))
    anna.inspect("terminal")
    anna.page.keyboard.type("exit 3\n")
    anna.sees("Ended with exit code 3.")
    anna.fill(Command="sleep 4711")
    anna.press("Connect")
    anna.sees("Connected.")
    anna.press("Disconnect")
    anna.sees(re.compile("Disconnected|Ended with"))


def an_admin_changes_the_image_and_adds_users(story: Story) -> None:
    anna = story.admin
    anna.go("Services", "shop_web")
    anna.ask("Change image")
    anna.fill(Image="NOT AN IMAGE")
    anna.confirm(closes=False)
    expect(anna.dialog.get_by_role("alert")).to_be_visible()
    anna.inspect("change-image")
    anna.fill(Image="busybox:2")
    anna.confirm()
    expect(anna.row("shop_web.1").filter(has_text="busybox:2")).to_contain_text("Running")

    anna.go("Users")
    for name in "otto", "vera":
        anna.ask("Add a user").get_by_label("Operator" if name == "otto" else "Viewer").check()
        anna.fill(Name=name, Password=PASSWORD, Repeat_it=PASSWORD)
        anna.confirm()
    expect(anna.row("otto")).to_contain_text("Operator")
    anna.inspect("users")
    anna.ask("Invite")
    anna.inspect("invite")
    anna.confirm(closes=False)
    expect(anna.dialog).to_contain_text(f"{story.address}/ui/welcome#SW")
    anna.press("Done")

    anna.page.get_by_role("link", name="anna Admin").click()
    anna.ask("Create a token")
    anna.fill(Name="laptop")
    anna.confirm(closes=False)
    token = anna.dialog.locator("code").inner_text()
    anna.press("Done")
    expect(anna.row("laptop")).to_be_visible()
    anna.inspect("account")
    assert status_with(story, token) == "200"
    anna.act("Revoke")
    anna.sees("There are no API tokens.")
    assert status_with(story, token) == "401"


def status_with(story: Story, token: str) -> str:
    words = "curl", "-skI", "-H", f"Authorization: Bearer {token}", f"{story.address}/nodes"
    return trio.from_thread.run(story.site.lab.client, *words).stdout.split()[1]


def an_admin_adds_an_alert(story: Story) -> None:
    anna = story.admin
    anna.go("Alerts")
    anna.act("Add an alert", Name="ops", URL=f"http://{story.site.first.address}:8080/{SECRET}")
    anna.ask("Test")
    anna.confirm(closes=False)
    expect(anna.dialog.get_by_role("alert")).to_contain_text("501")  # the shop takes no POST
    anna.press("Cancel")
    expect(anna.row("ops")).not_to_contain_text(SECRET)
    anna.inspect("alerts")


def an_operator_scales_restarts_rolls_back_and_drains(story: Story) -> None:
    anna, otto = story.admin, story.visitor("otto")
    anna.go("Services")
    otto.go("Services", "shop_web")
    expect(otto.ask("Roll back")).to_contain_text(re.compile("Image *busybox:2.*→ *busybox"))
    otto.inspect("roll-back")
    otto.confirm()
    expect(anna.row("shop_web")).not_to_contain_text("busybox:2")  # without a reload
    expect(otto.button("Change image").or_(otto.button("Remove"))).to_have_count(0)

    # With the keyboard alone.
    otto.button("Scale").focus()
    otto.page.keyboard.press("Enter")
    expect(otto.dialog.get_by_label("Replicas")).to_be_focused()
    otto.page.keyboard.press("ArrowUp")
    otto.sees("This starts 1 task.")
    otto.page.keyboard.press("Enter")
    expect(otto.dialog).to_have_count(0)
    expect(otto.button("Scale")).to_be_focused()
    expect(anna.row("shop_web")).to_contain_text("3/3")

    expect(otto.ask("Restart")).to_contain_text("down for a moment")
    otto.page.keyboard.press("Escape")
    expect(otto.dialog).to_have_count(0)
    assert story.spec()["TaskTemplate"]["ForceUpdate"] == 0
    otto.act("Restart")
    assert story.spec()["TaskTemplate"]["ForceUpdate"] == 1
    otto.follow("History")
    otto.sees(re.compile("otto updated service shop_web.*Replicas2→3"))
    otto.inspect("service-history")
    otto.button("Roll back to this").last.click()
    otto.confirm()
    expect(anna.row("shop_web")).to_contain_text("2/2")
    assert f"DB_PASSWORD={SECRET}" in story.spec()["TaskTemplate"]["ContainerSpec"]["Env"]

    home = story.cli("service", "ps", "shop_db", "--format", "{{.Node}}").strip()
    otto.go("Nodes", home)
    expect(otto.ask("Drain")).to_contain_text("These services have volumes here: shop_db")
    otto.inspect("drain")
    otto.confirm()
    anna.go("Overview")
    expect(anna.main.get_by_role("article").filter(has_text=home)).to_contain_text("Drained")
    expect(anna.page.get_by_label("Verdict")).to_contain_text("shop_db")
    otto.act("Activate")
    otto.act("Pause")
    otto.sees("Paused")
    otto.act("Activate")
    anna.sees_heading("All is well")

    otto.go("Alerts")
    otto.act("Silence")
    expect(otto.row("ops")).to_contain_text("Silenced")
    otto.act("End silence")
    expect(otto.row("ops")).to_contain_text("Active")
    expect(otto.button("Test").or_(otto.button("Remove"))).to_have_count(0)

    # His session ends when he is removed.
    anna.go("Users", "otto")
    anna.ask("Change role").get_by_label("Viewer").check()
    anna.confirm()
    expect(otto.button("Silence")).to_have_count(0)
    anna.inspect("user")
    anna.act("Remove")
    otto.sees("Your session has ended.")
    assert otto.faults == []
    otto.context.close()


def a_viewer_sees_no_secret_and_no_action(story: Story) -> None:
    vera = story.visitor("vera")
    expect(vera.page.get_by_role("link", name="Users")).to_have_count(0)
    actions = re.compile("Scale|Restart|Roll back|Change|Remove|Drain|Pause|Add an|Silence|Deploy")
    for links, text in (
        (("Stacks", "shop"), "shop_web.1"),
        (("Services", "shop_web", "Settings"), "DB_PASSWORD********"),
        (("Services", "shop_web", "History"), "otto rolled back"),
        (("Volumes",), "shop_data"),
        (("Routes",), "shop.example.com"),
        (("Alerts",), "Active"),
        (("History",), "anna removed user otto"),
        (("Nodes", "h2"), "Hardware"),
    ):
        vera.go(*links)
        vera.sees(text)
        expect(vera.main.get_by_role("button", name=actions)).to_have_count(0)
        assert SECRET not in vera.page.content()
    expect(vera.page.locator("figure canvas")).to_have_count(4, timeout=120_000)
    vera.inspect("node")
    vera.go("History")
    vera.inspect("history")
    vera.go("Tasks", "shop_web.1")
    expect(vera.page.get_by_role("log")).to_contain_text("GET /cart/")
    for path, text in (
        (f"{vera.page.url.partition('/ui/')[2]}/terminal", "Only admins may open a terminal"),
        ("deploy", "Only admins may deploy"),
        ("users", "Your role may not see this"),
    ):
        vera.open(path)
        vera.sees(text)

    # On a phone.
    vera.page.set_viewport_size({"width": 360, "height": 800})
    vera.press("Menu")
    vera.inspect("menu")
    vera.press("Use the light theme")
    vera.open("account")
    expect(vera.page.locator("html")).to_have_css("color-scheme", "light")
    vera.press("System")
    new = "a new password"
    vera.act("Change password", Current_password=PASSWORD, New_password=new, Repeat_it=new)
    vera.sign_in("vera")
    vera.sees("The name or the password is wrong.")
    vera.inspect("sign-in")
    vera.sign_in("vera", new)
    vera.sees_heading("Your account")

    # After a sign-out, neither the cookie nor the key is of any use.
    stored = vera.context.storage_state()
    with vera.page.expect_response("**/ui/api/session"):
        vera.press("Sign out")
    vera.sees_heading("Sign in")
    vera.page.goto("about:blank")
    vera.context.set_storage_state(stored)
    vera.open()
    vera.sees("Your session has ended.")
    vera.context.close()


def an_admin_removes_what_was_made(story: Story) -> None:
    anna = story.admin
    anna.go("Overview")
    anna.sees(re.compile(r"Memory\d+(\.\d)?%"))
    anna.inspect("overview")
    anna.go("Alerts")
    anna.act("Remove")
    anna.sees("Nobody is told about problems")
    story.cli(
        "service",
        "create",
        "-dq",
        "--name",
        "crash",
        "busybox",
        "sh",
        "-c",
        f"echo '{MARKUP}'; exit 1",
    )
    anna.go("Overview")
    expect(anna.page.get_by_label("Verdict")).to_contain_text(MARKUP)
    anna.inspect("overview-critical")
    anna.go("Services", "crash")
    expect(anna.ask("Remove")).to_contain_text("cannot be undone")
    expect(anna.button("Cancel")).to_be_focused()
    anna.confirm()
    anna.sees_heading("Services")
    expect(anna.row("crash")).to_have_count(0)


def the_leader_and_then_the_quorum_are_lost(story: Story) -> None:
    anna = story.admin
    anna.go("Overview")
    nodes = trio.from_thread.run(story.site.nodes)
    leader = story.host(next(name for name in nodes if nodes[name]["ManagerStatus"].get("Leader")))
    others = [host for host in story.site.hosts if host is not leader]
    trio.from_thread.run(leader.kill)
    expect(anna.page.get_by_label("Verdict")).to_contain_text(f"Node {leader.name} is down")
    expect(anna.page.get_by_role("banner")).to_contain_text("Live")
    anna.inspect("overview-node-lost")
    anna.go("Nodes", leader.name)
    anna.sees("No graphs while the node is away")
    anna.go("Stacks", "shop")
    expect(anna.ask("Remove")).to_contain_text("3 services")
    anna.confirm()
    anna.sees("No stacks yet")

    # The manager that serves the page goes too. The last one takes its address and the session.
    holder = trio.from_thread.run(holder_of, others[0])
    serving, last = sorted(others, key=lambda host: host.name != holder)
    anna.go("Overview")
    trio.from_thread.run(serving.kill)
    anna.sees("This data may be old.")
    expect(anna.page.get_by_label("Verdict")).to_contain_text("The swarm has no leader")
    anna.inspect("overview-no-leader")
    anna.press("Sign out")
    anna.sign_in("anna")
    anna.go("Nodes", last.name)
    anna.ask("Drain")
    anna.confirm(closes=False)
    expect(anna.dialog.get_by_role("alert")).to_be_visible()
    anna.press("Cancel")

    anna.go("Overview")
    trio.from_thread.run(last.stop_daemon)
    anna.sees("The connection is lost.")
    anna.sees_heading("The state is not known")
    anna.inspect("overview-offline")
    trio.from_thread.run(serving.boot)
    for host in last, serving:
        trio.from_thread.run(host.start_daemon)
    expect(anna.page.get_by_role("banner")).to_contain_text("Live", timeout=120_000)
    anna.sees_heading("Something needs attention")
    assert anna.faults == []


CHAPTERS = (
    empty_views_say_what_to_do,
    a_stack_is_deployed_after_its_plan,
    every_list_shows_the_stack,
    a_service_has_logs_graphs_and_settings,
    an_admin_opens_a_terminal,
    an_admin_changes_the_image_and_adds_users,
    an_admin_adds_an_alert,
    an_operator_scales_restarts_rolls_back_and_drains,
    a_viewer_sees_no_secret_and_no_action,
    an_admin_removes_what_was_made,
    the_leader_and_then_the_quorum_are_lost,
)
