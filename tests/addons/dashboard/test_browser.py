"""What users do in the dashboard, in Chromium. The tests share three managers with one stack.

Each test leaves that stack as it is, and what else it makes is removed after it. The last one
loses two of the managers.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, expect

from tests.addons.dashboard.apitypes import check_types, optional_fields
from tests.addons.dashboard.browser import (
    AXE,
    CHROMIUM,
    PASSWORD,
    WEB,
    Visitor,
    call,
    chromium,
    close_pages,
    get,
    in_background,
    on,
)
from tests.e2e.cluster import Swarm, swarm
from tests.lab import Host, eventually

NEEDS_BROWSER = pytest.mark.skipif(
    not (CHROMIUM and AXE.exists()), reason="no Chromium or axe-core: scripts/test gets them"
)
pytestmark = [pytest.mark.level5, NEEDS_BROWSER, pytest.mark.xdist_group("browser")]

MARKUP = "<img id=injected src=x onerror=alert(1)><script>alert(2)</script>"
SECRET = "hunter2"
USERS = {"anna": "admin", "otto": "operator", "vera": "viewer"}
QUICK = "{parallelism: 0, monitor: 1s}"
SHOP = f"""
services:
  web:
    image: busybox
    init: true
    command: [sh, /run.sh]
    configs: [{{source: run, target: /run.sh}}]
    environment: {{DB_PASSWORD: {SECRET}, BANNER: "{MARKUP}"}}
    ports: ["8080:80"]
    deploy:
      replicas: 2
      labels: {{"{MARKUP.replace("=", "")}": "{MARKUP}", swarmlet.routes: shop.lan 80}}
      update_config: {QUICK}
  db:
    image: busybox
    init: true
    command: [sh, -c, "echo ready to accept connections; sleep 9999"]
    volumes: ["data:/data"]
    deploy: {{update_config: {QUICK}}}
configs:
  run:
    content: |
      echo "$$BANNER"; echo "cache is cold" >&2
      httpd -p 80; n=0; while sleep 1; do n=$$((n + 1)); echo "GET /cart/$$n 200"; done
volumes:
  data:
"""
TILL = f"""services:
  web:
    image: busybox
    command: [sh, -c, "echo $$(cat /run/secrets/web) ${{GREETING}} ${{NAME}}; sleep 9999"]
    secrets: [web]
    stop_grace_period: 1ms
    deploy: {{update_config: {QUICK}, rollback_config: {QUICK}}}
  api:
    image: busybox
    command: [sh, -c, "cat /run/secrets/api; echo; sleep 9999"]
    secrets: [api]
    stop_grace_period: 1ms
    deploy: {{update_config: {QUICK}}}
secrets:
  web: {{file: web/password.txt}}
  api: {{file: api/password.txt}}
"""


@dataclass
class Site:
    swarm: Swarm
    browser: Browser
    address: str
    sessions: dict[str, Any] = field(default_factory=dict)
    visitors: list[Visitor] = field(default_factory=list)
    is_whole: bool = True

    def cli(self, *words: str, **options) -> str:
        return on(self.swarm.first, *words, **options)

    def get(self, target: str) -> Any:
        return get(self.swarm.first, target)

    def create(self, name: str, *options: str, script: str = "sleep 9999") -> None:
        quick = "--stop-grace-period=1ms", "--update-monitor=1s", "--rollback-monitor=1s"
        self.cli(
            "service",
            "create",
            "-dq",
            "--name",
            name,
            *quick,
            *options,
            "busybox",
            "sh",
            "-c",
            script,
        )

    def spec(self, service: str) -> Any:
        return self.get(f"/services/{service}")["Spec"]

    def host(self, name: str) -> Host:
        return next(host for host in self.swarm.hosts if host.name == name)

    def stranger(self, session: Any = None) -> Visitor:
        self.visitors.append(visitor := Visitor(self.browser, self.address, session))
        return visitor

    def visit(self, name: str, path: str = "") -> Visitor:
        visitor = self.stranger(self.sessions.get(name))
        visitor.open(path)
        if name not in self.sessions:
            visitor.sign_in(name)
            expect(visitor.page.get_by_role("navigation", name="Main")).to_be_visible()
            self.sessions[name] = visitor.context.storage_state()
        return visitor

    def add_user(self, name: str, role: str) -> None:
        self.cli("user", "add", "--password-stdin", "--role", role, name, stdin=PASSWORD)

    def clean(self) -> None:
        for node in self.get("/nodes"):
            if node["Spec"]["Availability"] != "active":
                self.cli("node", "update", "--availability", "active", node["ID"])
        names = {one["Spec"]["Name"] for one in self.get("/services")} - {"shop_web", "shop_db"}
        paths = [f"/services/{name}" for name in names]
        paths += (f"/swarmlet/alerts/{one['Name']}" for one in self.get("/swarmlet/alerts"))
        for path in "/swarmlet/stacks/till", "/swarmlet/backup/schedule", *paths:
            call(self.swarm.first.api, "DELETE", path)


async def holder_of(host: Host) -> str:
    (found,) = json.loads((await host.api("GET", "/swarmlet/floating-ips")).body)
    return found["Holder"]["Name"] if found["Holder"] else ""


@pytest.fixture(scope="module")
def shared() -> Iterator[Site]:
    with in_background(swarm(managers=3, workers=0)) as cluster, chromium(cluster.lab) as browser:
        floating = f"{cluster.first.address.rpartition('.')[0]}.100"
        site = Site(cluster, browser, f"https://{floating}:9443")
        site.cli("floating-ip", "add", floating)
        call(eventually, lambda: holder_of(cluster.first), until=bool)
        for name, role in USERS.items():
            site.add_user(name, role)
        site.cli("dashboard", "enable")
        site.cli("stack", "deploy", "-c-", "shop", stdin=SHOP)
        yield site


@pytest.fixture
def site(shared: Site) -> Iterator[Site]:
    yield shared
    close_pages(shared.browser)
    faults = [fault for one in shared.visitors for fault in one.faults]
    shared.visitors.clear()
    if shared.is_whole:
        shared.clean()
    assert not faults


def test_an_invitation_creates_one_account_unless_it_is_revoked(site: Site) -> None:
    anna, links = site.visit("anna", "users"), []
    for role in "Operator", "Viewer":
        anna.ask("Invite").get_by_label(role).check()
        anna.confirm(closes=False)
        links.append(anna.dialog.locator("code").inner_text())
        anna.press("Done")
    invitations = anna.main.get_by_role("table", name="invitations").get_by_role("row")
    expect(invitations).to_have_count(3)
    anna.inspect("users")
    invitations.filter(has_text="Viewer").get_by_role("button").click()
    anna.confirm()

    new = site.stranger()
    new.page.goto(links[0])
    new.fill(Name="Nina", Password=PASSWORD, Repeat_it="another one")
    new.press("Create account")
    new.sees("The two passwords differ.")
    new.inspect("welcome")
    new.fill(Repeat_it=PASSWORD)
    new.press("Create account")
    new.sees_heading("Overview")
    (cookie,) = new.context.cookies()
    assert (cookie["secure"], cookie["httpOnly"], cookie["sameSite"]) == (True, True, "Strict")
    loaded = new.page.evaluate("performance.getEntriesByType('resource').map((one) => one.name)")
    assert [name.rpartition("/")[2] for name in loaded if name.endswith(".js")] == ["app.js"]
    expect(anna.row("nina")).to_contain_text("Operator")
    expect(invitations).to_have_count(0)
    for link in links:
        new.page.goto("about:blank")
        new.page.goto(link)
        new.sees_heading("This link does not work")


def test_an_admin_manages_users_and_tokens(site: Site) -> None:
    def status_with(token: str) -> str:
        words = "curl", "-skI", "-H", f"Authorization: Bearer {token}", f"{site.address}/nodes"
        return call(site.swarm.lab.client, *words).stdout.split()[1]

    anna = site.visit("anna", "users")
    anna.ask("Add a user").get_by_label("Operator").check()
    anna.fill(Name="Paul", Password=PASSWORD, Repeat_it=PASSWORD)
    anna.confirm()
    site.cli("user", "token", "create", "paul", "old", "--ttl", "1ms")
    paul = site.visit("paul", "services/shop_web")
    expect(paul.button("Scale")).to_be_visible()
    anna.follow("paul")
    anna.ask("Create a token")
    anna.fill(Name="laptop")
    anna.confirm(closes=False)
    token = anna.dialog.locator("code").inner_text()
    anna.press("Done")
    expect(anna.row("old")).to_contain_text("Expired")
    anna.inspect("user")
    assert status_with(token) == "200"
    anna.row("laptop").get_by_role("button").click()
    anna.confirm()
    assert status_with(token) == "401"
    anna.ask("Change role").get_by_label("Viewer").check()
    anna.confirm()
    expect(paul.button("Scale")).to_have_count(0)
    anna.act("Remove")
    paul.sees("Your session has ended.")


def test_a_user_changes_the_password_and_signs_out_on_a_phone(site: Site) -> None:
    site.add_user("pia", "viewer")
    pia = site.visit("pia", "account")
    pia.page.set_viewport_size({"width": 360, "height": 800})
    pia.press("Light")
    pia.page.reload()
    expect(pia.page.locator("html")).to_have_css("color-scheme", "light")
    pia.press("System")
    new = "a new password"
    pia.act("Change password", Current_password=PASSWORD, New_password=new, Repeat_it=new)
    pia.sign_in("pia")
    pia.sees("The name or the password is wrong.")
    pia.sign_in("pia", new)
    pia.page.get_by_role("button", name="Menu").click()

    # After a sign-out, neither the cookie nor the key is of any use.
    stored = pia.context.storage_state()
    with pia.page.expect_response("**/ui/api/session"):
        pia.press("Sign out")
    pia.sees_heading("Sign in")
    pia.page.goto("about:blank")
    pia.context.set_storage_state(stored)
    pia.open()
    pia.sees("Your session has ended.")


def test_the_lists_show_what_runs_and_are_searched(site: Site) -> None:
    site.create("local", "--publish", "published=8099,target=80,ip=127.0.0.1")
    site.cli("ingress", "enable", "--swarm-ca")
    anna = site.visit("anna")
    for view, row, text in (
        ("Stacks", "shop", "3/3"),
        ("Services", "shop_web", "8080 → 80"),
        ("Nodes", "h1", "Ready"),
        ("Volumes", "shop_data", "shop_db"),
        ("Routes", "8099/tcp", "Only 127.0.0.1"),
    ):
        anna.go(view)
        expect(anna.row(row)).to_contain_text(text)
    expect(anna.row("shop.lan")).to_contain_text(re.compile("shop_web.*Expires in"))
    anna.inspect("routes")
    check_types({"Proxy": site.get("/swarmlet/proxies/ingress")})
    site.cli("ingress", "disable")

    # The search is in the URL, so a reload and Back keep it.
    anna.go("Tasks")
    anna.page.get_by_role("searchbox").fill("-")
    anna.sees("No tasks match")  # as a time's hidden number would
    anna.page.get_by_role("searchbox").fill("shop_db")
    anna.page.reload()
    anna.follow("shop_db.1")
    anna.sees_heading("shop_db.1")
    anna.page.go_back()
    expect(anna.page.get_by_role("searchbox")).to_have_value("shop_db")
    for kind in "service", "stack", "task", "volume":
        anna.open(f"{kind}s/nothing")
        anna.sees(f"There is no such {kind}")


def test_a_log_is_followed_and_a_stack_has_one(site: Site) -> None:
    vera = site.visit("vera", "stacks/shop/logs")
    log = vera.page.get_by_role("log")
    expect(log).to_contain_text("/cart/")
    newest = max(map(int, re.findall(r"/cart/(\d+)", log.inner_text())))
    expect(log).to_contain_text(f"/cart/{newest + 2} ")
    vera.press("Pause")
    vera.sees(", paused")
    for sought, found in ("accept", "shop_db.1ready"), ("<IMG", f"shop_web.2{MARKUP}"):
        vera.page.get_by_role("searchbox").fill(sought)
        expect(log).to_contain_text(found)
        expect(log).not_to_contain_text("/cart/")


def test_a_search_finds_every_line_that_the_nodes_keep(site: Site) -> None:
    script = "echo first needle; seq 1500; printf %09000d 0; echo long needle; sleep 9999"
    site.create("noisy", "--replicas=2", script=script)
    vera = site.visit("vera", "services/noisy/logs")
    log, search = vera.page.get_by_role("log"), vera.page.get_by_role("searchbox")
    search.fill("NEEDLE")
    expect(log.locator("mark")).to_have_text(["needle"] * 4)
    vera.inspect("log-search")
    with vera.page.expect_download() as download:
        vera.press("Download all lines that match")
    assert Path(download.value.path()).read_text().count("needle\n") == 4
    assert site.cli("service", "logs", "--raw", "--grep", "First", "noisy") == "first needle\n" * 2

    search.fill("")
    vera.sees("The last 300 lines")
    earlier = log.locator("button")
    while earlier.count():
        before = (count := vera.page.locator(".logs [role=status]")).inner_text()
        earlier.dispatch_event("click")
        expect(count).not_to_have_text(before)
    vera.sees("The nodes keep no earlier line.")
    lines = log.locator("samp").all_text_contents()
    assert sorted(int(one) for one in lines if one.isdigit()) == sorted([*range(1, 1501)] * 2)
    vera.fill(Until="2020-01-01T00:00")
    vera.sees("No line that the nodes keep is from that time.")


def test_a_service_shows_its_graphs_and_settings(site: Site) -> None:
    anna = site.visit("anna", "services/shop_web/graphs")
    expect(anna.page.locator("figure canvas")).to_have_count(4)
    expect(anna.page.locator("figure", has_text="Memory")).to_contain_text(re.compile(r"\d [KM]iB"))
    anna.inspect("graphs")
    anna.follow("Settings")
    anna.sees(f"DB_PASSWORD{SECRET}")
    anna.sees("/run.shconfig shop_run")
    anna.sees(MARKUP.replace("=", "") + MARKUP)
    anna.inspect("settings")


def test_a_terminal_outlasts_a_look_at_the_log_and_ends_its_processes(site: Site) -> None:
    async def processes() -> str:
        return (await site.swarm.first.run("swarmlet", "exec", "shop_web.2", "ps")).stdout

    anna = site.visit("anna", "tasks")
    anna.follow("shop_web.2")
    anna.follow("Terminal")
    anna.fill(Command="sh -c 'echo \"a  b\"; exit 3'")
    anna.press("Connect")
    screen = anna.page.locator(".xterm-rows")
    anna.sees("Ended with exit code 3.")
    expect(screen).to_contain_text("a b")
    anna.fill(Command="")
    anna.press("Connect")
    anna.sees("Ctrl+Shift+V pastes")
    expect(screen).to_contain_text("#")
    anna.page.keyboard.type('sleep 4711 & echo "$BANNER" $((6 * 7)); stty size; sleep 4712\n')
    expect(screen).to_contain_text(re.compile(re.escape(f"{MARKUP} 42") + r"\s*\d\d \d\d"))
    anna.inspect("terminal")
    anna.follow("Logs")
    expect(anna.page.get_by_role("log")).to_contain_text("/cart/")
    anna.follow("Terminal")
    anna.sees("Connected.")
    assert call(processes).count("sleep 471") == 2
    anna.go("Nodes")
    call(eventually, processes, until=lambda listed: "sleep 471" not in listed)


def test_a_service_is_updated_scaled_rolled_back_and_removed(site: Site) -> None:
    site.cli("tag", "busybox", "busybox:2")
    site.create("app", "--update-parallelism=0", "--rollback-parallelism=0")
    anna, otto = site.visit("anna", "services/app"), site.visit("otto", "services/app")
    expect(anna.row("app.1")).to_contain_text("Running")
    anna.ask("Change image")
    anna.fill(Image="localhost:1/nobody:has-this")
    anna.confirm(closes=False)
    expect(anna.dialog.get_by_role("alert")).to_contain_text("nobody:has-this")
    anna.inspect("change-image")
    anna.fill(Image="busybox:2")
    anna.confirm()
    expect(otto.row("app.1").filter(has_text="busybox:2")).to_contain_text("Running")
    expect(otto.button("Change image").or_(otto.button("Remove"))).to_have_count(0)
    expect(otto.ask("Roll back")).to_contain_text(re.compile("Image *busybox:2.*→ *busybox"))
    otto.confirm()
    expect(anna.main).not_to_contain_text("busybox:2")  # without a reload

    # With the keyboard alone.
    otto.button("Scale").focus()
    otto.page.keyboard.press("Enter")
    expect(otto.dialog.get_by_label("Replicas")).to_be_focused()
    otto.page.keyboard.type("3")
    otto.sees("This starts 2 tasks.")
    otto.page.keyboard.press("Enter")
    expect(otto.dialog).to_have_count(0)
    expect(otto.button("Scale")).to_be_focused()
    anna.sees("3/3")
    expect(otto.ask("Restart")).to_contain_text("down for a moment")
    otto.page.keyboard.press("Escape")
    expect(otto.dialog).to_have_count(0)
    assert site.spec("app")["TaskTemplate"]["ForceUpdate"] == 0
    otto.act("Restart")
    assert site.spec("app")["TaskTemplate"]["ForceUpdate"] == 1
    otto.follow("History")
    otto.sees(re.compile("otto updated service app.*Replicas1→3"))
    otto.button("Roll back to this").last.click()
    otto.confirm()
    anna.sees("1/1")

    expect(anna.ask("Remove")).to_contain_text("cannot be undone")
    expect(anna.button("Cancel")).to_be_focused()
    anna.confirm()
    anna.sees_heading("Services")
    expect(anna.row("app")).to_have_count(0)


def test_the_history_is_searched_by_a_tokens_name(site: Site) -> None:
    token = site.cli("user", "token", "create", "anna", "pipeline").strip()
    site.create("idle", "--replicas=0")
    words = "curl", "-sk", "-XDELETE", "-H", f"Authorization: Bearer {token}"
    call(site.swarm.lab.client, *words, f"{site.address}/services/idle")
    vera = site.visit("vera", "history")
    vera.sees("root created service idle")
    vera.page.get_by_role("searchbox").fill("token pipeline service")
    expect(vera.main.locator(".timeline > li")).to_contain_text(["anna removed service idle"])
    vera.inspect("history")


def test_a_new_stack_is_planned_deployed_and_removed(site: Site) -> None:
    anna = site.visit("anna", "stacks")
    anna.follow("Deploy a stack")
    anna.fill(Stack_name="till", Compose_file=TILL.replace("secrets: [web]", "secret: [web]"))
    anna.press("Show the plan")
    finding = anna.page.locator(".cm-line:has-text('secret: [web]') + .finding")
    expect(finding).to_contain_text("secret")
    anna.inspect("deploy-refused")

    anna.attach("Open a file", "compose.yaml", TILL.encode())
    anna.attach("Attach files", ".env", b"GREETING=hello\nNAME=nobody\n")
    for data in b"for-web", b"for-api":
        anna.attach("Attach files", "password.txt", data)
    expect(anna.button("Remove password.txt")).to_have_count(2)
    anna.press("Show the plan")
    anna.sees("Two attachments are called password.txt")
    anna.fill(Path_of_attachment_2="web/password.txt", Path_of_attachment_3="api/password.txt")
    anna.fill(Variables="NAME=world")
    anna.page.reload()  # which keeps the draft
    anna.press("Show the plan")
    anna.sees_heading("Plan for till")
    expect(anna.main.get_by_role("listitem").filter(has_text="till_web")).to_contain_text("Create")
    anna.inspect("deploy")
    assert "till" not in site.cli("service", "ls")
    anna.page.evaluate(
        """() => new MutationObserver(() => {
            window.hasFlashed ||= /no such stack|Down/.test(document.body.innerText);
        }).observe(document.body, {childList: true, subtree: true, characterData: true})"""
    )
    anna.act("Deploy")
    anna.sees("The deployment has succeeded.")
    expect(anna.row("till_web")).to_contain_text("1/1")
    assert not anna.page.evaluate("window.hasFlashed")
    anna.inspect("stack")
    anna.follow("Logs")
    anna.sees("till_web.1for-web hello world")
    anna.sees("till_api.1for-api")

    expect(anna.ask("Remove")).to_contain_text("2 services")
    anna.confirm()
    expect(anna.row("shop")).to_be_visible()
    expect(anna.row("till")).to_have_count(0)
    assert "till" not in site.cli("stack", "ls") + site.cli("secret", "ls")


def test_a_stack_is_edited_fails_and_is_rolled_back(site: Site) -> None:
    for name in "web", "api":
        (folder := site.swarm.lab.folder / "till" / name).mkdir(parents=True)
        (folder / "password.txt").write_text(f"for-{name}")
    (file := folder.with_name("compose.yaml")).write_text(TILL)
    file.with_name(".env").write_text("GREETING=hello\nNAME=world\n")
    site.cli("stack", "deploy", "-c", str(file), "till")
    anna = site.visit("anna", "stacks/till")
    expect(anna.row("till_web")).to_be_visible()
    expect(anna.button("Roll back")).to_have_count(0)

    def deploy() -> None:
        anna.press("Show the plan")
        anna.act("Deploy")

    anna.follow("Edit and deploy")
    expect(anna.page.get_by_label("Compose file")).to_contain_text("web/password.txt")
    expect(anna.page.get_by_label("Variables")).to_have_value(re.compile("GREETING=.?hello"))
    anna.fill(Variables="GREETING=goodbye\nNAME=world")
    deploy()
    anna.sees("The stack is at revision 2.")
    anna.follow("Edit and deploy")
    anna.page.get_by_label("Roll the whole stack back").check()
    anna.page.get_by_label("Compose file").press("Control+a")
    anna.page.keyboard.insert_text(TILL.replace("${NAME}; sleep 9999", "is broken; exit 7"))
    deploy()
    anna.sees("The deployment has failed.")
    anna.sees("for-web goodbye is broken")
    anna.sees("The rollback has succeeded.")
    anna.inspect("deploy-failed")
    anna.follow("Edit the file")
    expect(anna.page.get_by_label("Compose file")).to_contain_text("is broken")

    otto = site.visit("otto", "stacks/till")
    otto.follow("See why")
    otto.sees(re.compile("Revision 3 *Failed.*by anna"))
    otto.inspect("revisions")
    otto.button("Roll back to this").last.click()
    otto.confirm()
    otto.sees("The rollback has succeeded.")
    assert "hello" in json.dumps(site.spec("till_web"))
    assert site.get("/swarmlet/history?service=till_web")[0]["By"]["Name"] == "otto"
    revisions = site.get("/swarmlet/stacks/till")
    check_types({"Stack": revisions, "Deployment": site.get("/swarmlet/stacks/till/deployments/3")})


def test_a_drain_says_what_stops_and_when_the_host_may_go(site: Site) -> None:
    home = site.cli("service", "ps", "shop_db", "--format", "{{.Node}}").split()[0]
    slow = "--stop-grace-period=3s", f"--constraint=node.hostname=={home}"
    site.create("scanner", *slow)
    otto = site.visit("otto", f"nodes/{home}")
    expect(otto.row("scanner.1")).to_contain_text("Running")
    expect(otto.ask("Drain")).to_contain_text("shop_db (1 task): its data is on this node")
    expect(otto.dialog).to_contain_text("scanner (1 task): no other node can run it")
    otto.inspect("drain")
    otto.confirm()
    otto.sees(f"{home} can be switched off.")
    assert on(site.host(home), "ps", "-q") == ""
    otto.sees("Drained")
    otto.inspect("drained")
    otto.act("Activate")
    expect(otto.button("Pause")).to_be_focused()
    otto.act("Pause")
    otto.sees("Paused")
    otto.act("Activate")
    otto.go("Services")
    expect(otto.row("shop_db")).to_contain_text("1/1")


def test_a_volume_is_grown_and_moved(site: Site) -> None:
    site.cli("volume", "create", "-o", "copies=2", "-o", "size=64m", "orders")
    site.create("orders", "--mount", "source=orders,target=/data")
    anna = site.visit("anna", "volumes")
    expect(anna.row("orders").first).to_contain_text(re.compile(r"\(writer\).* of 64 MiB"))
    anna.follow("orders")
    target = anna.row("Replica").get_by_role("link").inner_text()
    anna.ask("Move").get_by_label("To the node").select_option(label=target)
    anna.confirm()
    expect(anna.row(target)).to_contain_text("Writer")
    anna.sees("Space used")
    anna.inspect("volume")
    anna.ask("Grow")
    anna.fill(New_size="96m")
    anna.confirm(closes=False)
    anna.sees(re.compile("has 96 MiB now|lacks the capability CAP_SYS_RESOURCE"))
    # A machine that is itself a container may not grow a mounted file system.
    has_failed = "CAP_SYS_RESOURCE" in anna.main.inner_text()
    anna.sees(re.compile("Has not grown.* of 64 MiB" if has_failed else " of 96 MiB"))
    check_types(
        {
            "VolumeList": site.get("/swarmlet/nodes/volumes"),
            "ReplicatedVolume": site.get("/swarmlet/replicated-volumes/orders"),
        }
    )
    site.cli("service", "rm", "orders")
    site.cli("volume", "rm", "orders")


def test_a_plain_volume_is_moved_with_its_files(site: Site) -> None:
    script = "cat /data/mark || hostname >/data/mark; sleep 9999"
    site.create(
        "notes", "--mount=source=notes,target=/data", "--hostname={{.Node.Hostname}}", script=script
    )
    call(site.swarm.wait_running, "notes", 1)
    (home,) = call(site.swarm.hosts_of, "notes")
    anna, target = site.visit("anna", "volumes"), "h3" if home == "h2" else "h2"
    anna.follow("notes")
    anna.ask("Move").get_by_label("To the node").select_option(label=target)
    anna.confirm()
    anna.sees(f"Node{target}")
    anna.go("Services", "notes", "Logs")
    expect(anna.page.get_by_role("log").locator("samp").last).to_have_text(home)
    check_types({"VolumeOperation[]": site.get("/swarmlet/volume-operations")})


def test_a_backup_is_made_verified_and_fails(site: Site) -> None:
    anna = site.visit("anna", "backups")
    anna.sees_heading("No backups are scheduled")
    folder = site.swarm.lab.folder
    (folder / "password").write_text(SECRET * 2)
    options = "--password-file", str(folder / "password"), "--allow-root-disk"
    site.cli("backup", "schedule", "--to", str(folder / "repository"), *options)
    backups = anna.main.get_by_role("table", name="backups").get_by_role("row")
    expect(backups.filter(has_text="Complete")).to_have_count(1)
    anna.ask("Verify")
    anna.confirm(closes=False)
    anna.sees("Everything in this backup can be read.")
    anna.press("Done")
    anna.sees("Last verifiedjust now")
    anna.inspect("backups")
    backups.get_by_role("link").click()
    expect(anna.row("shop_data")).to_contain_text("Saved")

    def request(**body: str) -> Any:
        asked = "POST", "/swarmlet/backup/requests", json.dumps(body).encode()
        return json.loads(call(site.swarm.first.api, *asked).body)

    (made,) = request(Action="list")["Rows"]
    check_types({"BackupSchedule": site.get("/swarmlet/backup/schedule"), "Backup": made})

    (folder / "repository" / "config").rename(folder / "config")
    anna.go("Volumes", "shop_data")
    anna.act("Back up now")
    anna.sees("The last backup has failed")
    anna.go("Overview")
    anna.sees("Backups need attention")


def test_an_alert_is_added_tested_and_silenced(site: Site) -> None:
    anna, otto = site.visit("anna", "alerts"), site.visit("otto", "alerts")
    anna.sees("swarmlet alert add")
    anna.act("Add an alert", Name="ops", URL=f"http://{site.swarm.first.address}:8080/{SECRET}")
    otto.act("Silence")
    expect(otto.row("ops")).to_contain_text("Silenced")
    otto.act("End silence")
    site.cli("alert", "silence", "ops", "--for", "1h", "--condition", "node-down")
    expect(otto.row("ops").get_by_role("button")).to_have_text(["End silence", "Silence"])
    otto.act("End silence")
    anna.ask("Test")
    anna.confirm(closes=False)
    expect(anna.dialog.get_by_role("alert")).to_contain_text("501")  # the shop takes no POST
    anna.press("Cancel")
    expect(anna.row("ops")).to_contain_text("Failing")
    expect(anna.row("ops")).not_to_contain_text(SECRET)
    anna.inspect("alerts")
    check_types({"Alert[]": site.get("/swarmlet/alerts")})
    anna.act("Remove")
    anna.sees("Nobody is told about problems")


def test_tiles_and_badges_follow_a_crash_loop(site: Site) -> None:
    site.create("crash", "--restart-delay=100ms", script=f"echo '{MARKUP}'; sleep 1; exit 1")
    vera = site.visit("vera")
    expect(vera.page.get_by_label("Verdict")).to_contain_text("crash is in a crash loop")
    expect(vera.page.get_by_label("Verdict")).to_contain_text(MARKUP)
    expect(vera.main.get_by_role("link", name="Services")).to_contain_text("with problems")
    vera.inspect("overview-critical")
    vera.go("Services")
    expect(vera.row("crash")).to_contain_text("Crash loop")
    vera.page.set_viewport_size({"width": 360, "height": 800})
    menu = vera.page.get_by_role("button", name=re.compile(r"Menu \d+ problem"))
    assert (menu.bounding_box() or {})["width"] >= 44


def test_a_viewer_sees_no_secret_and_no_action(site: Site) -> None:
    vera = site.visit("vera")
    actions = re.compile("Scale|Restart|Roll|Change|Remove|Drain|Pause|Add an|Deploy|Move|Back up")
    for links, text in (
        (("Stacks", "shop", "Revisions"), "Revision 1"),
        (("Services", "shop_web", "Settings"), "DB_PASSWORD********"),
        (("Volumes", "shop_data"), "Last backup"),
        (("Alerts",), "Receivers"),
        (("History",), "root created"),
        (("Nodes", "h2"), "Hardware"),
    ):
        vera.go(*links)
        vera.sees(text)
        expect(vera.main.get_by_role("button", name=actions)).to_have_count(0)
        assert SECRET not in vera.page.content()
    expect(vera.page.get_by_role("link", name="Users")).to_have_count(0)
    expect(vera.page.locator("figure canvas")).to_have_count(4, timeout=120_000)
    vera.inspect("node")
    vera.go("Tasks", "shop_web.1")
    for path, text in (
        (f"{vera.page.url.partition('/ui/')[2]}/terminal", "Only admins may open a terminal"),
        ("deploy", "Only admins may deploy"),
        ("users", "Your role may not see this"),
    ):
        vera.open(path)
        vera.sees(text)


def test_the_pages_types_are_those_of_the_api(site: Site) -> None:
    site.cli("dashboard", "invite")
    task = call(site.swarm.running, "shop_db")[0]
    container = task["Status"]["ContainerStatus"]["ContainerID"]
    targets = {
        "Status": "/swarmlet/status",
        "Node[]": "/nodes",
        "DrainPlan": f"/swarmlet/nodes/{task['NodeID']}/drain",
        "Service[]": "/services?status=1",
        "Task[]": "/tasks?brief=1",
        "ContainerStats": f"/containers/{container}/stats?stream=false&one-shot=true",
        "Usage": "/swarmlet/usage",
        "FloatingIp[]": "/swarmlet/floating-ips",
        "User[]": "/swarmlet/users",
        "Invitation[]": "/swarmlet/invitations",
        "HistoryEntry[]": "/swarmlet/history",
        "Stack[]": "/swarmlet/stacks",
        "StackSource": "/swarmlet/stacks/shop/source",
    }
    check_types({name: site.get(target) for name, target in targets.items()})
    site.cli(
        "dashboard",
        "invitations",
        "--revoke",
        site.cli("dashboard", "invitations", "-q").split()[0],
    )
    with pytest.raises(AssertionError, match="Verdict"):
        check_types({"Status": site.get("/swarmlet/status") | {"Verdict": "fine"}})
    sources = "".join(path.read_text() for path in WEB.parents[2].glob("[as]*/**/*.py"))
    assert [name for name in optional_fields() if f'"{name}"' not in sources] == []


def test_the_page_goes_on_when_the_leader_and_then_the_quorum_are_lost(site: Site) -> None:
    site.is_whole = False
    site.create("agent", "--mode=global", script="echo awake; sleep 9999")
    call(site.swarm.wait_running, "agent", 3)
    anna = site.visit("anna")
    anna.sees(re.compile(r"Tasks running\d+On 3 nodes"))
    nodes = call(site.swarm.nodes)
    leader = site.host(next(name for name in nodes if nodes[name]["ManagerStatus"].get("Leader")))
    others = [host for host in site.swarm.hosts if host is not leader]
    call(leader.kill)
    expect(anna.page.get_by_label("Verdict")).to_contain_text(f"Node {leader.name} is")
    card = anna.main.get_by_role("article").filter(has_text=leader.name)
    assert "Ready" not in card.inner_text()
    expect(anna.page.get_by_role("banner")).to_contain_text("Live")
    anna.inspect("overview-node-lost")
    anna.open("services/agent/logs?q=nowhere")
    anna.sees(re.compile(f"Lines are missing. The log on {leader.name}"))
    anna.sees("No line that can be read now has")

    # The manager that serves the page goes too. The last one takes its address and the session.
    holder = call(holder_of, others[0])
    serving, last = sorted(others, key=lambda host: host.name != holder)
    anna.go("Overview")
    call(serving.kill)
    anna.sees("This data may be old.")
    expect(anna.page.get_by_label("Verdict")).to_contain_text("The swarm has no leader")
    card = anna.main.get_by_role("article").filter(has_text=serving.name)
    expect(card).to_contain_text(re.compile("Down.*(node down|not known)"))
    anna.inspect("overview-no-leader")
    anna.press("Sign out")
    anna.sign_in("anna")
    anna.go("Nodes", last.name)
    anna.ask("Drain")
    anna.confirm(closes=False)
    expect(anna.dialog.get_by_role("alert")).to_be_visible()
    anna.press("Cancel")

    anna.go("Overview")
    call(last.stop_daemon)
    anna.sees("The connection is lost.")
    anna.sees_heading("The state is not known")
    call(serving.boot)
    for host in last, serving:
        call(host.start_daemon)
    expect(anna.page.get_by_role("banner")).to_contain_text("Live", timeout=120_000)
