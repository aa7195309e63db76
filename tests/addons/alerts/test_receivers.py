"""The sender's process, with real Apprise, against servers on loopback."""

import email
import email.policy
import json
import socket
import warnings
from base64 import b64encode

import pytest

from swarmlet.addons.alerts import receivers
from swarmlet.api.monitoring.delivery import deliver
from swarmlet.api.monitoring.messages import Message, write_message
from swarmlet.model import Incident
from tests.addons.alerts.webhook import on_loopback

with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # typing.ByteString
    from aiosmtpd.controller import Controller
    from aiosmtpd.smtp import AuthResult

DOWN = Incident(
    id="node-down/h3@1",
    condition="node-down/h3",
    since=1e9,
    severity=1,
    summary="node h3 is down",
    cause="<b>ä</b> was lost",
    command="swarmlet node ls",
)
MESSAGE = write_message(Message((DOWN,)), "shop-12", "swarm", "h1", "warning")


@pytest.fixture
def webhook(tmp_path, monkeypatch):
    for name in "http_proxy", "https_proxy", "no_proxy", "all_proxy":
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    with on_loopback(tmp_path) as opened:
        yield opened


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


async def test_a_web_server_gets_json_with_the_login_of_the_url(webhook):
    hook, address = webhook
    url = f"http://anna:p%2Fw@{address}/hooks/t0ken?key=k3y"
    assert await deliver(url, MESSAGE) == ""
    (request,) = hook.requests()
    assert request["path"] == "/hooks/t0ken?key=k3y"
    assert request["headers"]["authorization"] == f"Basic {b64encode(b'anna:p/w').decode()}"
    assert request["headers"]["content-type"] == "application/json"
    assert json.loads(request["body"]) == MESSAGE

    hook.answer_with(500)
    assert await deliver(url, MESSAGE) == "the receiver has answered with status 500"
    error = await deliver(f"http://anna:s3cret@127.0.0.1:{free_port()}/t0ken", MESSAGE)
    assert "refused" in error
    assert not any(word in error for word in ("anna", "s3cret", "t0ken"))


async def test_ntfy_gets_the_title_and_the_text(webhook):
    hook, address = webhook
    url = f"ntfy://anna:s3cret@{address}/t0pic?mode=private"
    assert await deliver(url, MESSAGE) == ""
    (posted,) = hook.messages()
    assert posted["topic"] == "t0pic"
    assert posted["title"] == "[shop-12] Warning: node h3 is down"
    assert "<b>ä</b> was lost" in posted["message"]

    hook.answer_with(403)
    error = await deliver(url, MESSAGE)
    assert "403" in error
    assert not any(word in error for word in ("anna", "s3cret", "t0pic"))


@pytest.mark.parametrize("url", ["http://hooks.test/in", "ntfy://hooks.test/topic?mode=private"])
async def test_the_daemons_proxy_is_used(webhook, monkeypatch, url):
    proxy, address = webhook
    monkeypatch.setenv("HTTP_PROXY", f"http://{address}")
    assert await deliver(url, MESSAGE) == ""
    assert proxy.requests()[0]["path"].startswith("http://hooks.test/")


@pytest.mark.filterwarnings("ignore:Session.login_data")
async def test_mail_arrives_with_the_right_password_only():
    mails = []

    class Inbox:
        async def handle_DATA(self, server, session, envelope):  # noqa: N802
            mails.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
            return "250 OK"

    def check(server, session, envelope, mechanism, login):
        return AuthResult(success=login.password == b"s3cret", handled=False)

    port = free_port()
    server = Controller(Inbox(), "127.0.0.1", port, authenticator=check, auth_require_tls=False)
    server.start()
    try:
        rest = f"127.0.0.1:{port}?from=site@shop.test&to=ops@shop.test&mode=insecure"
        assert await deliver(f"mailto://anna:s3cret@{rest}", MESSAGE) == ""
        error = await deliver(f"mailto://anna:wr0ng@{rest}", MESSAGE)
    finally:
        server.stop()
    (mail,) = mails
    assert (mail["To"], mail["Subject"]) == ("ops@shop.test", MESSAGE["Title"])
    assert "<b>ä</b> was lost" in mail.get_body(("plain",)).get_content()
    assert error.startswith("Apprise has failed: ")
    assert "wr0ng" not in error


def test_without_apprise_the_error_says_how_to_install_it(monkeypatch):
    monkeypatch.setattr(receivers, "find_spec", lambda name: None)
    assert "pip install 'swarmlet[alerts]'" in receivers.send("ntfy://topic", None)
