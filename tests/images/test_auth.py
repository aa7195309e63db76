"""Who gets a registry's login, and when."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import pytest

from swarmlet.images.credentials import Credentials
from swarmlet.images.errors import BlobNotFound, ImageNotFound, RegistryError
from swarmlet.images.manifest import OCI_LAYER
from swarmlet.images.reference import Reference, digest_of, parse_reference
from swarmlet.images.registry import Registry
from tests.images.test_refusals import MANIFEST, Answer, answering

MAX, BASIC = Credentials("max", "hunter2"), "Basic bWF4Omh1bnRlcjI="
Serve = Callable[[str, Mapping[str, str]], Answer]


def with_tokens(seen: list[str]) -> Serve:
    """A server that gives everything for a token, and a token to everybody."""

    def answer(path: str, sent: Mapping[str, str]) -> Answer:
        seen.append(f"{path} {sent.get('authorization', '')}")
        if path.startswith("/token"):
            return Answer(body=b'{"token": "abc", "refresh_token": "lasting"}')
        if sent.get("authorization") == "Bearer abc":
            return Answer()
        return Answer(401, [("WWW-Authenticate", f'Bearer realm="http://{sent["host"]}/token"')])

    return answer


def registry_at(port: int, credentials: Credentials | None = MAX) -> Registry:
    return Registry(parse_reference(f"127.0.0.1:{port}/team/web:1"), credentials=credentials)


@pytest.mark.parametrize(
    "login", [MAX, Credentials(identity_token="mine"), Credentials(registry_token="mine")]
)
@pytest.mark.parametrize("named_by", ["redirect", "image"])
async def test_another_server_that_asks_for_a_login_gets_none(
    login: Credentials, named_by: str
) -> None:
    seen: list[str] = []
    with answering(with_tokens(seen)) as other:
        url = f"http://127.0.0.1:{other}/layer"
        own = Answer(307, [("Location", url)]) if named_by == "redirect" else Answer(404)
        with answering(lambda path, sent: own) as port:
            async with (
                registry_at(port, login) as registry,
                registry.open_blob(digest_of(MANIFEST), media_type=OCI_LAYER, urls=[url]) as blob,
            ):
                assert b"".join([chunk async for chunk in blob.chunks]) == MANIFEST
    assert seen == [
        "/layer ",
        "/token?service=&scope=repository%3Ateam%2Fweb%3Apull ",
        "/layer Bearer abc",
    ]


async def test_a_login_at_a_name_that_only_redirects_is_refused() -> None:
    with answering(with_tokens([])) as other:
        onward = Answer(307, [("Location", f"http://127.0.0.1:{other}/v2/")])
        with answering(lambda path, sent: onward) as port:
            async with Registry(Reference(f"127.0.0.1:{port}", ""), credentials=MAX) as registry:
                with pytest.raises(RegistryError, match=f"to http://127.0.0.1:{other}: log in"):
                    await registry.check_login()


@pytest.mark.parametrize("status", [401, 403, 404])
async def test_a_repository_that_is_hidden_from_strangers_is_found_with_a_login(
    status: int,
) -> None:
    def answer(path: str, sent: Mapping[str, str]) -> Answer:
        if sent.get("authorization") == BASIC:
            return Answer()
        return Answer(401, [("WWW-Authenticate", "Basic")]) if path == "/v2/" else Answer(status)

    with answering(answer) as port:
        async with registry_at(port) as registry:
            assert (await registry.resolve()).digest == digest_of(MANIFEST)
        async with registry_at(port, None) as registry:
            with pytest.raises((ImageNotFound, RegistryError)):
                await registry.resolve()


async def test_an_open_registry_is_asked_once_whether_it_wants_a_login() -> None:
    asked: list[str] = []

    def answer(path: str, sent: Mapping[str, str]) -> Answer:
        asked.append(path + sent.get("authorization", ""))
        return Answer(200 if path == "/v2/" else 404)

    with answering(answer) as port:
        async with registry_at(port) as registry:
            for _ in range(2):
                with pytest.raises(BlobNotFound):
                    async with registry.open_blob(digest_of(b""), media_type=OCI_LAYER):
                        pass
    blob = f"/v2/team/web/blobs/{digest_of(b'')}"
    assert asked == [blob, "/v2/", blob]


async def test_a_login_asks_for_an_identity_token() -> None:
    seen: list[str] = []
    with answering(with_tokens(seen)) as port:
        async with Registry(Reference(f"127.0.0.1:{port}", ""), credentials=MAX) as registry:
            assert await registry.check_login() == "lasting"
    assert seen[1] == f"/token?service=&account=max&offline_token=true&client_id=swarmlet {BASIC}"


async def test_an_identity_token_follows_no_redirect_to_another_server() -> None:
    seen: list[str] = []

    def answer(path: str, sent: Mapping[str, str]) -> Answer:
        onward = Answer(307, [("Location", f"http://127.0.0.1:{other}/token")])
        return onward if path == "/token" else with_tokens([])(path, sent)

    with answering(with_tokens(seen)) as other, answering(answer) as port:
        async with registry_at(port, Credentials(identity_token="mine")) as registry:
            with pytest.raises(RegistryError, match="redirects a login to"):
                await registry.resolve()
    assert not seen
