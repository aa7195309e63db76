"""The options of routes from a Compose file, at an ingress that has given up root."""

from functools import partial

import bcrypt
import pytest

from tests.e2e.cluster import swarm
from tests.e2e.test_ingress import curl
from tests.lab import eventually

pytestmark = [pytest.mark.level5, pytest.mark.costly]

STACK = r"""
x-server: &server
  image: busybox
  stop_signal: KILL
  command:
    - sh
    - -c
    - >-
      mkdir -p /tmp/cgi-bin; cd /tmp; printf '#!/bin/sh\n%s\n' "$$SCRIPT" > cgi-bin/run;
      chmod +x cgi-bin/run; exec httpd -f -p 8080
services:
  sso:
    <<: *server
    environment:
      SCRIPT: >-
        [ "$$HTTP_COOKIE" = a=good ] && printf 'Remote-User: ann\r\n\r\n' ||
        printf 'Status: 401 No\r\n\r\nlog in for %s' "$$HTTP_X_FORWARDED_HOST"
    x-swarmlet: {routes: [sso.lan 8080]}
  web:
    <<: *server
    environment: {SCRIPT: 'printf "\r\nhello $$HTTP_REMOTE_USER"'}
    x-swarmlet:
      routes:
        - shop.lan 8080 forward-auth=sso/cgi-bin/run max-body=1k
        - www.shop.lan redirect=shop.lan
        - {host: staff.lan, port: 8080, auth: staff, header: {X-A: "1, 2"}}
        - closed.lan 8080 forward-auth=nobody
        - "*.lan 8080"
secrets: {staff: {external: true}}
"""


async def test_logins_redirects_and_limits_of_a_stack() -> None:
    async with swarm(workers=0) as s:
        run = partial(s.first.run, "swarmlet")
        line = "ann:" + bcrypt.hashpw(b"one", bcrypt.gensalt(4)).decode()
        await run("secret", "create", "staff", "-", stdin=f"# staff\n{line}\n")
        await run("ingress", "enable", "--swarm-ca")
        await run("stack", "deploy", "--resolve-image=never", "-c", "-", "s", stdin=STACK)

        there = "--connect-to", f"::{s.first.address}:"
        ask = partial(curl, s, s.first, "/cgi-bin/run", *there, "-H", "Remote-User: eve")
        secure = partial(ask, "-w", " %{scheme} %{http_version}", name="www.shop.lan")
        await eventually(secure, until=lambda said: said.lower() == "log in for shop.lan https 2")
        assert await ask("-b", "a=good", name="shop.lan") == "hello ann"
        assert "more than 1024 bytes" in await ask(
            "-b", "a=good", "-d", "x" * 1025, name="shop.lan"
        )
        said = await ask(
            "-u", "ann:one", "-w", " %header{x-a}", "--location-trusted", name="staff.lan"
        )
        assert said == "hello  1, 2"

        troubles = (await run("ingress", "ls")).stderr
        assert "s_web is closed: forward-auth needs a service nobody" in troubles
        assert "*.lan gets no certificate" in troubles

        certificate = partial(ask, "-w", "%{certs}", name="sso.lan")
        before = await certificate()
        assert "sso.lan: renewed" in (await run("ingress", "renew", "sso.lan")).stdout
        await eventually(certificate, until=lambda said: "Serial" in said and said != before)
