"""What does a request through the ingress cost, beside Traefik, Caddy and nginx?

Each proxy runs on the first of two hosts, and sends to the same tasks: an nginx on each host that
answers with 1 KiB. `wrk` and `h2load` ask from the LAN, with a browser's header fields. The CPU
time is that of the proxy's processes, with the kernel's share. Traefik is not in Debian, and its
Caddy is old; put conda-forge's on the PATH.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
from pathlib import Path
from typing import NamedTuple

from scripts.benchmarks.report import OURS, Report
from scripts.benchmarks.sides import IMAGE, Side
from tests.addons.ingress.pairs import pair
from tests.lab import Lab, eventually
from tests.lab.kernel import children_of

SECONDS, SECONDS_QUICK = 5, 2
PORT = 8080
BODY = "x" * 1024
#: What Chromium sends when a page fetches something.
BROWSER = (
    'sec-ch-ua: "Chromium";v="156", "Not=A?Brand";v="24"',
    "sec-ch-ua-mobile: ?0",
    'sec-ch-ua-platform: "Linux"',
    "user-agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) "
    "Chrome/156.0.0.0 Safari/537.36",
    "accept: */*",
    "sec-fetch-site: same-origin",
    "sec-fetch-mode: cors",
    "sec-fetch-dest: empty",
    "referer: https://near.bench.test/",
    "accept-encoding: gzip, deflate, br, zstd",
    "accept-language: en-US,en;q=0.9",
    "cookie: session=0123456789abcdef0123456789abcdef",
)
#: nginx deletes its pid file when it ends, so that must be a file of its own.
NGINX = """
daemon off; user root; pid {pid}; error_log stderr; worker_processes 1;
worker_rlimit_nofile 20000; events {{ worker_connections 8192; }}
http {{ access_log off; keepalive_requests 100000000; server_names_hash_max_size 8192; {http} }}
"""


class Case(NamedTuple):
    name: str
    clients: int = 50
    service: str = "near"
    scheme: str = "http"
    is_post: bool = False
    streams: int = 0  # of each client, with HTTP/2


FEW_ROUTES = (
    Case("GET"),
    Case("POST", is_post=True),
    Case("GET, TLS", scheme="https"),
    Case("POST, TLS", scheme="https", is_post=True),
    Case("GET, task on another node", service="far"),
    *(Case(f"GET, {clients} clients", clients) for clients in (10, 500, 1000)),
    Case("GET, HTTP/2", 5, scheme="https", streams=10),
    Case("POST, HTTP/2", 5, scheme="https", is_post=True, streams=10),
    Case("GET, HTTP/2, one stream each", scheme="https", streams=1),
)
MANY_ROUTES = (Case("GET, 1000 routes"),)


def hosts_of(service: str, routes: int) -> list[str]:
    """Half of all routes. The one that is asked for comes last."""
    return [*(f"{service}{n}.bench.test" for n in range(routes // 2 - 1)), f"{service}.bench.test"]


async def measure(report: Report, side: str, *, quick: bool) -> None:
    async with Lab(2) as lab:
        lab.hosts[0].environment["PATH"] = os.environ["PATH"]  # where Traefik may be
        bench = Bench(report, Side(lab, OURS), SECONDS_QUICK if quick else SECONDS)
        await bench.prepare()
        for proxy in [OURS] if side == OURS else [side, "Caddy", "nginx"]:
            if proxy == OURS or shutil.which(proxy.lower()):
                await bench.run(proxy, 10, FEW_ROUTES)
                await bench.run(proxy, 1000, MANY_ROUTES)


class Bench:
    def __init__(self, report: Report, cluster: Side, seconds: int) -> None:
        self._report, self._cluster, self._seconds = report, cluster, seconds
        self._lab, self._host = cluster.lab, cluster.first
        self._pem = self._lab.folder / "bench.pem"
        self._tasks: dict[str, str] = {}  # where they listen, by service

    def _write(self, name: str, text: str) -> str:
        (path := self._lab.folder / name).write_text(text)
        return str(path)

    def _nginx_config(self, name: str, http: str) -> str:
        """All that nginx writes goes into the lab's directory."""
        folder = self._lab.folder
        kinds = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
        http += "".join(f" {kind}_temp_path {folder}/{name}-{kind};" for kind in kinds)
        return self._write(f"{name}.conf", NGINX.format(pid=folder / f"{name}.pid", http=http))

    async def prepare(self) -> None:
        await self._cluster.form()
        self._pem.write_bytes(b"".join(pair("*.bench.test")))
        create = "swarmlet", "secret", "create", "--label", "swarmlet.tls", "bench", str(self._pem)
        await self._host.run(*create)
        server = f'server {{ listen {PORT} backlog=4096; location / {{ return 200 "{BODY}"; }} }}'
        for name, host in zip(("near", "far"), self._lab.hosts, strict=True):
            config = self._nginx_config(name, server)
            await self._host.run(
                *("swarmlet", "service", "create", "--name", name, "--no-resolve-image"),
                *("--label", "swarmlet.routes=", "--constraint", f"node.hostname=={host.name}"),
                *("--mount", "type=bind,source=/,target=/host", "--ulimit", "nofile=20000"),
                *(
                    IMAGE,
                    "busybox",
                    "chroot",
                    "/host",
                    "/usr/sbin/nginx",
                    "-e",
                    "stderr",
                    "-c",
                    config,
                ),
            )
        table = await self._cluster.call(self._host, "GET", "/swarmlet/routes")
        self._tasks = {
            one["Name"]: f"{one['Tasks'][0]['Address']}:{PORT}" for one in table["Services"]
        }

    async def run(self, proxy: str, routes: int, cases: tuple[Case, ...]) -> None:
        hosts = {name: hosts_of(name, routes) for name in self._tasks}
        start = {OURS: self._ours, "Traefik": self._traefik, "Caddy": self._caddy}
        running = await self._host.popen(*await start.get(proxy, self._nginx)(hosts))
        try:
            url = f"http://{self._host.address}/"
            await eventually(
                lambda: self._lab.client(
                    "curl", "-s", "-H", "Host: far.bench.test", url, check=False
                ),
                until=lambda done: done.stdout == BODY,
            )
            pids = [running.pid, *children_of(running.pid)]
            suffix = "" if proxy in (OURS, "Traefik") else f" / {proxy}"
            for case in cases:
                before = _cpu_seconds(pids)
                count, seconds = await self._load(case)
                used = _cpu_seconds(pids) - before
                self._report.add(proxy, f"CPU: {case.name}{suffix}", "µs", used * 1e6 / count)
                if "clients" in case.name:
                    row = f"answers: {case.name}{suffix}"
                    self._report.add(proxy, row, "a second", count / seconds, better="more")
            row = f"most memory with {routes} routes{suffix}"
            self._report.add(proxy, row, "MiB", _peak_bytes(pids) / (1 << 20))
        finally:
            running.send(signal.SIGTERM)
            await running.wait()

    async def _load(self, case: Case) -> tuple[int, float]:
        """Return the number of answers, and the seconds that they took."""
        host, address = f"{case.service}.bench.test", self._host.address
        fields = [word for field in BROWSER for word in ("-H", field)]
        if case.streams:
            words = ["h2load", f"-D{self._seconds}", f"-c{case.clients}", f"-m{case.streams}"]
            words += [*fields, *(("-d", self._write("body", BODY)) if case.is_post else ())]
            words += [f"--connect-to={address}:443", f"https://{host}/"]
            said = (await self._lab.client(*words)).stdout
            found = re.search(r"status codes: (\d+) 2xx, 0 3xx, 0 4xx, 0 5xx", said)
            assert found is not None, said
            return int(found[1]), self._seconds
        # It takes the name for TLS from its URL, and has no other way to be told an address.
        script = f'''
            local resolve = wrk.resolve
            function wrk.resolve(_, service) resolve("{address}", service) end
        '''
        script += f'wrk.method = "POST"\nwrk.body = "{BODY}"\n' * case.is_post
        words = ["prlimit", "--nofile=20000", "wrk", "-t1", f"-c{case.clients}", "--timeout=20s"]
        words += [f"-d{self._seconds}s", "-s", self._write("wrk.lua", script), *fields]
        said = (await self._lab.client(*words, f"{case.scheme}://{host}/")).stdout
        found = re.search(r"(\d+) requests in ([\d.]+)s", said)
        assert found is not None, said
        if failures := re.findall(r"(?:Non-2xx|Socket errors).*", said):
            self._report.remark(f"{case.name}: {'; '.join(failures)}")
        return int(found[1]), float(found[2])

    # Each returns the command of a proxy for these *hosts*, by service.

    async def _ours(self, hosts: dict[str, list[str]]) -> list[str]:
        for name, own in hosts.items():
            label = "swarmlet.routes=" + ", ".join(f"{host} {PORT} http" for host in own)
            await self._host.run("swarmlet", "service", "update", "-d", "--label-add", label, name)
        return ["swarmlet", "ingress", "serve", "--listen-tls", "0.0.0.0:443"]

    async def _traefik(self, hosts: dict[str, list[str]]) -> list[str]:
        routers: dict[str, object] = {
            f"{host}-{entry}": {"rule": f"Host(`{host}`)", "service": name, "entryPoints": [entry]}
            | ({"tls": {}} if entry == "tls" else {})
            for name, own in hosts.items()
            for host in own
            for entry in (("plain", "tls") if host == own[-1] else ("plain",))
        }
        services = {
            name: {"loadBalancer": {"servers": [{"url": f"http://{task}"}]}}
            for name, task in self._tasks.items()
        }
        tls = {"certificates": [{"certFile": str(self._pem), "keyFile": str(self._pem)}]}
        config = {"http": {"routers": routers, "services": services}, "tls": tls}
        return [
            *("traefik", "--entrypoints.plain.address=:80", "--entrypoints.tls.address=:443"),
            f"--providers.file.filename={self._write('traefik.yaml', json.dumps(config))}",
            *("--global.checknewversion=false", "--global.sendanonymoususage=false"),
            "--serverstransport.maxidleconnsperhost=1000",
        ]

    async def _caddy(self, hosts: dict[str, list[str]]) -> list[str]:
        transport = {"protocol": "http", "keep_alive": {"max_idle_conns_per_host": 1000}}
        proxy = {"handler": "reverse_proxy", "transport": transport}
        routes = [
            {
                "match": [{"host": own}],
                "handle": [proxy | {"upstreams": [{"dial": self._tasks[name]}]}],
            }
            for name, own in hosts.items()
        ]
        server = {"routes": routes, "automatic_https": {"disable": True}}
        servers = {
            "plain": server | {"listen": [":80"]},
            "tls": server | {"listen": [":443"], "tls_connection_policies": [{}]},
        }
        files = [{"certificate": str(self._pem), "key": str(self._pem)}]
        config = {
            "admin": {"disabled": True, "config": {"persist": False}},
            "storage": {"module": "file_system", "root": str(self._lab.folder / "caddy")},
            "apps": {"http": {"servers": servers}, "tls": {"certificates": {"load_files": files}}},
        }
        return ["caddy", "run", "--config", self._write("caddy.json", json.dumps(config))]

    async def _nginx(self, hosts: dict[str, list[str]]) -> list[str]:
        text = f"""
            ssl_certificate {self._pem}; ssl_certificate_key {self._pem}; proxy_http_version 1.1;
            proxy_set_header Connection ""; proxy_set_header Host $host;
            proxy_set_header X-Forwarded-For $remote_addr;
        """
        for name, own in hosts.items():
            text += f"""
                upstream {name} {{
                    server {self._tasks[name]}; keepalive 1000; keepalive_requests 100000000;
                }}
                server {{
                    listen 80; listen 443 ssl http2; server_name {" ".join(own)};
                    location / {{ proxy_pass http://{name}; }}
                }}
            """
        config = self._nginx_config("proxy", text)
        return ["/usr/sbin/nginx", "-e", "stderr", "-c", config]


def _cpu_seconds(pids: list[int]) -> float:
    fields = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(one[11]) + int(one[12]) for one in fields) / os.sysconf("SC_CLK_TCK")


def _peak_bytes(pids: list[int]) -> int:
    texts = (Path(f"/proc/{pid}/status").read_text() for pid in pids)
    return sum(int(text.partition("VmHWM:")[2].split()[0]) for text in texts) * 1024
