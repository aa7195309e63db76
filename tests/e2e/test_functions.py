"""Functions as people use them: by the requests of `faas-cli`, on several gateways.

There is no package of `faas-cli`, so the requests are written as its source writes them.
"""

from __future__ import annotations

import io
import json
import tarfile
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.e2e.cluster import Swarm, swarm, wait_listening
from tests.images.busybox import busybox_rootfs
from tests.lab import Host, eventually
from tests.runtime.modules import SITE

pytestmark = pytest.mark.level5

GATEWAY = "http://127.0.0.1:8080"
#: A second gateway, for calls that are to take too long: 3 seconds. Others may, on a busy machine.
HASTY = "http://127.0.0.1:8081"
#: What a watchdog does: it runs `fprocess` for each call, with the body as its input. What `yes`
#: says goes on as it comes.
WATCHDOG = """#!/bin/sh
if [ "$fprocess" = yes ]; then
    printf 'Content-Type: text/plain\\r\\n\\r\\n'
    exec yes
fi
echo "runs $fprocess" >&2
body=$($fprocess)
printf 'Content-Type: text/plain\\r\\nX-Result: 42\\r\\n\\r\\n%s' "$body"
"""
COMMAND = 'CMD ["httpd", "-f", "-p", "8080", "-h", "/fn"]'
#: The same at the container's own address alone.
OWN = "$(ip -4 -o address | awk -F'[ /]+' '/global/ {print $4; exit}')"
BOUND = f'CMD ["sh", "-c", "own={OWN}; exec httpd -f -p ${{own:?}}:8080 -h /fn"]'
#: Writes what callbacks bring to a file.
RECEIVER = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        print(self.headers["x-function-status"], body, file=open(sys.argv[1], "a"), flush=True)
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(("0.0.0.0", 9000), Handler).serve_forever()
"""
#: Redirects /away to its own loopback address, and writes the path and some headers of the rest.
REDIRECTOR = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        heard = [self.headers[name] for name in ("x-call-id", "x-result", "authorization")]
        print(self.path, *heard, file=open(sys.argv[1], "a"), flush=True)
        self.send_response(307 if self.path == "/away" else 200)
        self.send_header("Location", "http://127.0.0.1:9000/redirected")
        self.end_headers()
    do_GET = lambda self: (self.headers.add_header("content-length", "0"), self.do_POST())
http.server.HTTPServer(("0.0.0.0", 9000), Handler).serve_forever()
"""
PASSWORD = "/run/swarmlet/gateway-password"


async def load_image(s: Swarm) -> None:
    tar = busybox_rootfs(Path(s.lab.folder) / "function.tar")
    with tarfile.open(tar, "a") as archive:
        member = tarfile.TarInfo("fn/cgi-bin/index.cgi")
        member.mode, member.size = 0o755, len(WATCHDOG)
        archive.addfile(member, io.BytesIO(WATCHDOG.encode()))
    await s.first.run("swarmlet", "image", "import", "--change", COMMAND, str(tar), "fn")
    await s.first.run("swarmlet", "image", "import", "--change", 'CMD ["nothere"]', str(tar), "bad")
    await s.first.run("swarmlet", "image", "import", str(tar), "empty")
    await s.first.run("swarmlet", "image", "import", "--change", BOUND, str(tar), "bound")


async def serve(host: Host, gateway: str = GATEWAY, longest: str = "20s") -> None:
    listen = gateway.removeprefix("http://")
    options = ("--listen", listen, "--timeout", longest, "--allow-callback", "127.0.0.9:9000")
    await host.popen("swarmlet", "function", "serve", *options)
    healthy = ("curl", "--silent", "--fail", f"{gateway}/healthz")
    await eventually(lambda: host.run(*healthy, check=False), until=lambda done: done.code == 0)


async def ask(
    host: Host, method: str, path: str, document: Any = None, *, gateway: str = GATEWAY
) -> tuple[int, str]:
    """Return the status and the body of the answer."""
    words = ["curl", "--silent", "--request", method, "--write-out", "\n%{http_code}"]
    if path.startswith("/system/"):
        words += ["--user", f"admin:{host.outside(PASSWORD).read_text().strip()}"]
    if document is not None:
        body = document if isinstance(document, str) else json.dumps(document)
        words += ["--data", body]
    text, _, status = (await host.run(*words, f"{gateway}{path}")).stdout.rpartition("\n")
    return int(status), text.strip()


async def deploy(host: Host, name: str, process: str, **more: Any) -> None:
    document = {"service": name, "image": "fn", "envProcess": process, "namespace": "", **more}
    status, _ = await ask(host, "PUT", "/system/functions", document)
    if status == 404:  # it is new
        status, _ = await ask(host, "POST", "/system/functions", document)
    assert status in (200, 202)


async def test_the_gateway_gives_strangers_no_secret_and_no_way_into_its_host() -> None:
    async with swarm(1, 0, image=False) as s:
        host, run = s.first, partial(s.first.run, "swarmlet")
        await load_image(s)
        await serve(host)
        for login in ((), ("--user", "admin:"), ("--user", "admin:guessed")):
            said = await host.run("curl", "-si", *login, f"{GATEWAY}/system/secrets")
            assert said.stdout.startswith("HTTP/1.1 401")
        nobody = ("setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups")
        assert (await host.run(*nobody, "cat", PASSWORD, check=False)).code

        # With the password, it knows only the secrets of functions.
        for name in ("db", "given"):
            await run("secret", "create", name, "-", stdin="precious")
        label = ("--label", "com.openfaas.owner=openfaas")
        await run("secret", "create", *label, "marked", "-", stdin="x")
        await ask(host, "POST", "/system/secrets", {"name": "made", "value": "x"})
        deploying = ("function", "deploy", "--image", "fn", "--env-process", "cat")
        refused = await run(*deploying, "--secret", "db", "echo", check=False)
        assert "no secret 'db' for functions" in refused.stderr
        assert (await ask(host, "DELETE", "/system/secrets", {"name": "db"}))[0] == 404
        await run(*deploying, "--secret", "marked", "echo")
        await run("service", "update", "--detach", "--secret-add", "given", "echo")
        listed = json.loads((await ask(host, "GET", "/system/secrets"))[1])
        assert [secret["name"] for secret in listed] == ["given", "made", "marked"]

        # Callbacks go to no address of this host, however it is written, and by no redirect.
        told = Path(s.lab.folder) / "told"
        await host.popen("python3", "-c", REDIRECTOR, str(told))
        await wait_listening(host, 9000)
        for address in ("192.0.2.1/24", "192.0.2.2/24", "169.254.7.7/32"):
            await host.run("ip", "address", "add", address, "dev", "eth0")
        await host.run("ip", "address", "add", "2001:db8::1/64", "dev", "eth0", "nodad")

        async def call(url: str) -> str:
            headers = ("-H", f"X-Callback-Url: {url}", "-H", "X-Call-Id: order-7")
            later = ("curl", "-s", "--data", "x", *headers, f"{GATEWAY}/async-function/echo")
            return (await host.run(*later)).stdout

        own = ("localhost", "127.1", "2130706433", "0.0.0.0", "[::1]", "[::ffff:127.0.0.1]")
        for name in (*own, host.address, "192.0.2.2", "169.254.7.7", "[2001:db8::1]"):
            assert "callbacks do not go to" in await call(f"http://{name}:9000/"), name
        assert await call("http://127.0.0.9:9000/away") == ""
        await eventually(lambda: run("config", "ls", "-q"), until=lambda done: not done.stdout)
        assert told.read_text() == "/away order-7 42 None\n"

        # The generated password goes to no other program that listens where a gateway might.
        await run("function", "ls", "--gateway", "127.0.0.1:9000", check=False)
        assert told.read_text().splitlines()[-1] == "/system/functions None None None"


@pytest.mark.costly
async def test_functions_run_when_they_are_called_whatever_happens_to_the_leader() -> None:
    async with swarm(3, 0, image=False) as s:
        h1, h2, _ = s.hosts
        await load_image(s)
        await serve(h1)
        await serve(h1, HASTY, "3s")
        await serve(h2)

        # Calls, by any gateway; a secret; the names of faas-cli's list.
        secret = {"name": "key", "value": "sesame"}
        assert (await ask(h1, "POST", "/system/secrets", secret))[0] == 201
        zero = {"com.openfaas.scale.zero": "true", "com.openfaas.scale.zero-duration": "1s"}
        await deploy(h1, "echo", "cat - /var/openfaas/secrets/key", secrets=["key"], labels=zero)
        assert await ask(h2, "POST", "/function/echo?a=b", "open ") == (200, "open sesame")
        _, text = await ask(h2, "GET", "/system/functions")
        (shown,) = json.loads(text)
        assert (shown["name"], shown["image"], shown["invocationCount"]) == ("echo", "fn", 1)

        # To zero when nobody calls, and back with the next call.
        async def replicas() -> Any:
            return json.loads((await ask(h1, "GET", "/system/function/echo"))[1])["replicas"]

        await eventually(replicas, until=lambda count: count == 0)
        assert await ask(h1, "POST", "/function/echo", "again ") == (200, "again sesame")
        inspected = (await h1.run("swarmlet", "service", "inspect", "echo")).stdout
        assert "PreviousSpec" not in json.loads(inspected)[0], "scaling is nothing to roll back"

        await deploy(h1, "who", "env")
        assert "HTTP_X_FORWARDED_FOR=127.0.0.1" in (await ask(h1, "POST", "/function/who", ""))[1]

        await deploy(h1, "bound", "cat", image="bound")
        assert await ask(h1, "POST", "/function/bound", "here") == (200, "here")

        # A component of WebAssembly is a function, too.
        site = Path(s.lab.folder) / "site.wasm"
        site.write_bytes(SITE)
        await h1.run("swarmlet", "function", "deploy", "--image", str(site), "site")
        assert await ask(h1, "GET", "/function/site") == (201, "hello")

        # One that never answers and one that cannot start: a clear error each, and no other harm.
        await deploy(h1, "silent", "sleep 1000")
        status, text = await ask(h1, "POST", "/function/silent", "", gateway=HASTY)
        assert (status, text) == (504, "function silent did not answer within 3 s")
        await deploy(h1, "nowhere", "cat", constraints=["node.labels.floor==2"])
        status, text = await ask(h1, "POST", "/function/nowhere", "")
        assert status == 503
        assert "no suitable node" in text
        await deploy(h1, "broken", "cat", image="bad")
        status, text = await ask(h1, "POST", "/function/broken", "")
        assert (status, 'command "nothere" not found in the image' in text) == (503, True)
        await deploy(h1, "empty", "cat", image="empty")
        status, text = await ask(h1, "POST", "/function/empty", "")
        assert (status, "no command specified" in text) == (503, True)
        await deploy(h1, "fatal", "kill -9 -1")
        status, text = await ask(h1, "POST", "/function/fatal", "")
        assert (status, "ended before it answered" in text) == (502, True)
        await deploy(h1, "flood", "yes", limits={"cpu": "100m"})
        flood = f"swarmlet function invoke --gateway {HASTY} flood >/dev/null"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                partial(
                    eventually,
                    lambda: h1.run("sh", "-c", flood, check=False),
                    until=lambda done: "the answer broke off: it took too long" in done.stderr,
                )
            )
            assert await ask(h1, "POST", "/function/echo", "beside ") == (200, "beside sesame")
        assert (await ask(h2, "POST", "/function/none", ""))[0] == 404
        assert await ask(h1, "POST", "/function/echo", "still ") == (200, "still sesame")

        listed = (await h2.run("swarmlet", "function", "ls", "-q")).stdout.split()
        assert {"echo", "who", "site", "flood"} <= set(listed)
        await eventually(
            lambda: h2.run("swarmlet", "function", "logs", "who"),
            until=lambda said: " runs env" in said.stdout,
        )
        await h2.run("swarmlet", "function", "rm", "flood", "broken")
        left = (await h1.run("swarmlet", "function", "ls", "-q")).stdout.split()
        assert set(listed) - set(left) == {"flood", "broken"}

        # A call that waits for its function outlives the leader, and the gateway that took it.
        again = {"com.openfaas.retry.min_wait": "1s", "com.openfaas.retry.max_wait": "1s"}
        again["com.openfaas.retry.attempts"] = "1000"  # ten may be over before a node fits
        await deploy(h1, "nowhere", "cat", constraints=["node.labels.floor==2"], annotations=again)
        told = Path(s.lab.folder) / "told"
        await h2.popen("python3", "-c", RECEIVER, str(told))
        await wait_listening(h2, 9000)
        callback = ("--header", "X-Callback-Url: http://127.0.0.9:9000/")
        later = ("curl", "--silent", "--fail", "--data", "late", *callback)
        await h1.run(*later, f"{GATEWAY}/async-function/nowhere")
        await h1.kill()
        await eventually(
            lambda: h2.run(
                "swarmlet", "node", "update", "--label-add", "floor=2", "h2", check=False
            ),
            until=lambda done: done.code == 0,
        )
        answer = await eventually(
            lambda: h2.run("cat", str(told), check=False),
            until=lambda done: bool(done.stdout),
            within=120,  # the gateway that is lost may have had it, for 20 s and 30 more
        )
        assert answer.stdout == "200 late\n"
        await eventually(
            lambda: h2.run("swarmlet", "config", "ls", "-q"), until=lambda done: not done.stdout
        )
        assert await ask(h2, "DELETE", "/system/functions", {"functionName": "echo"}) == (202, "")
        assert await ask(h2, "DELETE", "/system/secrets", {"name": "key"}) == (202, "")
