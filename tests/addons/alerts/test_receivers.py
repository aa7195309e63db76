"""The sender's process, with real Apprise, against servers on loopback."""

import email
import email.policy
import json
import re
import socket
import ssl
import warnings
from base64 import b64encode
from dataclasses import replace
from html import unescape

import apprise
import pytest

from swarmlet.addons.alerts import chats, receivers
from swarmlet.api.monitoring.delivery import deliver
from swarmlet.api.monitoring.messages import Message, write_message
from swarmlet.model import Incident
from tests.addons.alerts.webhook import on_loopback
from tests.images.registries import make_certificate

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
MANY = [replace(DOWN, id=str(n), summary="s" * 400, cause="<🐝>" * 130) for n in range(40)]
LONG = write_message(Message(tuple(MANY)), "shop-12", "swarm", "h1", "warning")


@pytest.fixture
def webhook(tmp_path, monkeypatch):
    for name in "http_proxy", "https_proxy", "no_proxy", "all_proxy":
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    with on_loopback(tmp_path) as opened:
        yield opened


@pytest.fixture
def tls(tmp_path):
    """A server's context, and the file of its CA."""
    made, context = make_certificate(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made.certificate, made.key)
    return context, str(made.certificate)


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


async def test_https_needs_a_certificate_that_the_host_trusts(webhook, tls, tmp_path, monkeypatch):
    context, authority = tls
    with on_loopback(tmp_path, context) as (hook, address):
        assert "add its CA" in await deliver(f"https://{address}/in", MESSAGE)
        monkeypatch.setenv("SSL_CERT_FILE", authority)
        assert await deliver(f"https://{address.replace('127.0.0.1', 'localhost')}/in", MESSAGE)
        assert hook.messages() == []
        assert await deliver(f"https://{address}/in", MESSAGE) == ""
        assert hook.messages() == [MESSAGE]


async def test_the_reason_of_a_refusal_is_kept_without_the_secrets_of_the_url(webhook):
    hook, address = webhook
    hook.answer_with(400, "channel is archived\n\x1b at ")
    error = await deliver(f"http://{address}/t0ken", MESSAGE)
    assert error.startswith("the receiver has answered with status 400: channel is archived at /")
    assert "t0ken" not in error


def test_slack_gets_plain_text_that_fits_and_mentions_nobody():
    url = "https://hooks.slack.com/services/T0/B0/x"
    text = chats.body_for(url, MESSAGE)["text"]
    assert text.startswith("[shop-12] Warning: node h3 is down\n")
    assert "&lt;b&gt;ä&lt;/b&gt; was lost" in text
    assert len(chats.body_for(url, LONG)["text"]) == 4000
    for other in "hooks.slack.com/triggers/T0", "example.com/hooks.slack.com/services/T0":
        assert chats.body_for(f"https://{other}", MESSAGE) == MESSAGE


@pytest.mark.parametrize(
    "url",
    [
        "https://shop.webhook.office.com/webhookb2/a@b/IncomingWebhook/c/d/V2e",
        "https://default0.0a.environment.api.powerplatform.com:443/powerautomate/automations/x?sig=y",
        "https://prod-1.westeurope.logic.azure.com:443/workflows/a/triggers/manual/paths/invoke?sig=y",
    ],
)
def test_teams_gets_a_card_that_fits(url):
    body = chats.body_for(url, MESSAGE)
    (attachment,) = body["attachments"]
    assert (body["type"], attachment["content"]["type"]) == ("message", "AdaptiveCard")
    lines = [block["inlines"][0]["text"] for block in attachment["content"]["body"]]
    assert (lines[0], lines[2]) == (MESSAGE["Title"], DOWN.cause)
    assert ("Events" in body) == ("logic.azure" in url)
    assert 20_000 < len(json.dumps(chats.body_for(url, LONG)["attachments"])) < 28_000


def test_the_format_of_a_chat_is_what_is_posted(webhook, monkeypatch):
    hook, address = webhook
    monkeypatch.setattr(chats, "SLACK", re.compile(r"127\.0\.0\.1/services/"))
    assert receivers.send(f"http://{address}/services/T0", MESSAGE) == ""
    assert [set(one) for one in hook.messages()] == [{"text", "mrkdwn"}]


@pytest.mark.parametrize("url", ["tgram://123456789:abcdefg_hijklmnop/1", "discord://1/t0ken"])
def test_a_long_message_fits_its_service_together_with_the_title(url, monkeypatch):
    sent, service = [], apprise.Apprise.instantiate(url)
    monkeypatch.setattr(type(service), "send", lambda _, **parts: not sent.append(parts))
    monkeypatch.setenv("no_proxy", "")  # which the sender changes
    monkeypatch.setattr(receivers.logging, "basicConfig", lambda **_: None)
    assert receivers.send(url, LONG) == ""
    (parts,) = sent
    assert "[shop-12]" in unescape(parts["title"] + parts["body"])
    assert 1000 < len(parts["title"] + parts["body"]) <= service.body_maxlen
    assert not re.search(r"&\w*$|<[^>]*$", parts["body"]) or "discord" in url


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


@pytest.mark.filterwarnings("ignore:Session.login_data", "ignore:Requiring AUTH while")
@pytest.mark.parametrize("mode", ["insecure", "starttls", "ssl"])
async def test_mail_arrives_with_the_right_password_only(mode, tls, monkeypatch):
    context, authority = tls
    mails = []

    class Inbox:
        async def handle_DATA(self, server, session, envelope):  # noqa: N802
            mails.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
            return "250 OK"

    def check(server, session, envelope, mechanism, login):
        return AuthResult(success=login.password == b"s3cret", handled=False)

    port = free_port()
    secure = {
        "insecure": {"auth_require_tls": False},
        "starttls": {"tls_context": context, "require_starttls": True},
        "ssl": {"ssl_context": context, "auth_require_tls": False},
    }
    server = Controller(Inbox(), "127.0.0.1", port, authenticator=check, **secure[mode])
    server.start()
    try:
        rest = f"127.0.0.1:{port}?from=site@shop.test&to=ops@shop.test&mode={mode}"
        scheme = "mailto" if mode == "insecure" else "mailtos"
        if mode != "insecure":  # the password goes to no server that the host does not trust
            assert await deliver(f"{scheme}://anna:s3cret@{rest}", MESSAGE)
            monkeypatch.setenv("SSL_CERT_FILE", authority)
        assert await deliver(f"{scheme}://anna:s3cret@{rest}", MESSAGE) == ""
        error = await deliver(f"{scheme}://anna:wr0ng@{rest}", MESSAGE)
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
