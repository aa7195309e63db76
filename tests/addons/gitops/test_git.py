"""A repository as a source, with real git and a server for HTTPS on loopback."""

import base64
import json
import random
import ssl
import subprocess
import threading
from types import SimpleNamespace

import pytest

from swarmlet.addons.gitops import git
from swarmlet.addons.gitops.gitsource import GitSource, read_project
from swarmlet.addons.gitops.source import Access, SourceError
from swarmlet.agent.validation import check_asked
from swarmlet.api.convert.service import read_service_spec
from swarmlet.fields.errors import SpecError
from tests.addons.gitops.gitserver import LOGIN, TOKEN, Repository, Server
from tests.addons.ingress.pairs import pair
from tests.stack.reading import mounted_files

PLAIN = "services: {web: {image: 'app:${TAG:-1}'}}"


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path / "shop")


@pytest.fixture
def server(tmp_path):
    certificate, key = pair("localhost")
    (tmp_path / "pem").write_bytes(certificate + key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "pem")
    with Server(("127.0.0.1", 0), tmp_path) as made:
        made.socket, made.ca = (
            context.wrap_socket(made.socket, server_side=True),
            certificate.decode(),
        )
        threading.Thread(target=made.serve_forever, args=(0.01,), daemon=True).start()
        yield made
        made.shutdown()


@pytest.fixture
def source(server, tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "localhost")

    def source(settings=(), credentials=()):
        url = f"https://localhost:{server.server_address[1]}/shop"
        given = {"Token": TOKEN, "CA": server.ca, **dict(credentials)}
        access = Access(
            client=None,
            stack="shop",
            settings={"URL": url, **dict(settings)},
            credentials={name: value for name, value in given.items() if value},
            folder=tmp_path / "work",
        )
        return GitSource(access)

    return source


def image_of(source):
    return source.wanted().read().services["shop_web"]["TaskTemplate"]["ContainerSpec"]["Image"]


def fault_of(source):
    with pytest.raises(SourceError) as found:
        source.wanted().read()
    return str(found.value)


def test_branches_tags_and_commits(repository, source):
    first = repository.commit({"compose.yaml": PLAIN})
    repository.git("tag", "--annotate", "--message=one", "v1")
    second = repository.commit({".env": "TAG=2"})
    for ref, commit, image in (
        ("", second, "app:2"),
        ("main", second, "app:2"),
        ("v1", first, "app:1"),
        (first, first, "app:1"),
    ):
        assert (source({"Ref": ref}).wanted().id, image_of(source({"Ref": ref}))) == (commit, image)
    assert image_of(source(credentials={"Variable.TAG": "3"})) == "app:3"
    assert "no branch or tag ain" in fault_of(source({"Ref": "ain"}))
    assert "no compose.yaml in site" in fault_of(source({"Path": "site"}))


def test_a_project_may_use_all_files_of_its_commit(repository, source):
    text = "{include: [../base/web.yml], configs: {page: {file: ../base/page}}}"
    repository.commit({"site/shop.yml": text, "base/web.yml": PLAIN, "base/page": b"\0\xff\r\n"})
    stack = source({"Path": "site/shop.yml"}).wanted().read()
    assert base64.b64decode(stack.configs["shop_page"]["Data"]) == b"\0\xff\r\n"


def test_looking_writes_nothing_and_a_commit_is_fetched_once(repository, source, server, tmp_path):
    repository.commit({"compose.yaml": "services: {web: {imgae: a}}"})
    followed = source()
    followed.wanted()
    assert not (tmp_path / "work").exists()
    assert fault_of(followed) == fault_of(followed)
    assert fault_of(followed).startswith("compose.yaml:1: services.web.imgae")
    assert (server.fetches, list((tmp_path / "work").iterdir())) == (1, [])


def test_the_token_is_in_no_argument_and_no_variable(repository, source, monkeypatch):
    repository.commit({"compose.yaml": PLAIN})
    calls, run = [], subprocess.run

    def spy(words, **options):
        calls.append(f"{words} {options['env']}")
        return run(words, **options)

    monkeypatch.setattr(git.subprocess, "run", spy)
    assert image_of(source()) == "app:1"
    assert calls
    assert not any(secret in call for call in calls for secret in (TOKEN, LOGIN))


def test_faults_of_the_login_and_the_server(repository, source, monkeypatch):
    assert "no default branch" in fault_of(source())
    assert "refuses this one" in fault_of(source(credentials={"Token": "wrong"}))
    assert "certificate" in fault_of(source(credentials={"CA": ""}))
    monkeypatch.setenv("PATH", "")
    assert "git is not installed" in fault_of(source())


@pytest.mark.parametrize(
    "text",
    [
        "{services: {web: {image: a, env_file: FILE}}}",
        "{services: {web: {image: a, label_file: FILE}}}",
        "{services: {web: {extends: {file: FILE, service: web}}}}",
        "{include: [FILE]}",
        "{include: [{path: other.yml, env_file: FILE}]}",
        "{services: {web: {image: a}}, secrets: {s: {file: FILE}}}",
        "{services: {web: {image: a}}, configs: {s: {file: FILE}}}",
    ],
)
def test_files_of_the_host_cannot_be_read(repository, source, tmp_path, text):
    (outside := tmp_path / "outside").write_text(
        PLAIN if "extends" in text or "[FILE" in text else "A=1"
    )
    (repository.folder / "link").symlink_to(outside)
    (repository.folder / "folder").symlink_to(tmp_path)
    paths = {
        str(outside): "outside the repository",
        f"../../../..{outside}": "outside the repository",
        "link": "symbolic link",
        "folder/outside": "no such file",
    }
    files = {f"{n}.yml": text.replace("FILE", path) for n, path in enumerate(paths)}
    commit = repository.commit({**files, "other.yml": PLAIN})
    with source()._remote.files(commit) as read:
        for name, said in zip(files, paths.values(), strict=True):
            assert said in "".join(read_project("shop", read, {"Path": name}, {})[1])


def test_variables_of_the_host_cannot_be_read(repository, source, monkeypatch):
    monkeypatch.setenv("TAG", "hunter2")
    repository.commit(
        {"compose.yaml": "services: {web: {image: 'a:${TAG:-1}', environment: [TAG]}}"}
    )
    assert "hunter2" not in json.dumps(source().wanted().read().services)
    repository.commit({"compose.yaml": "services: {web: {image: a, ports: ['${TAG}']}}"})
    assert "hunter2" not in fault_of(source(credentials={"Variable.TAG": "hunter2"}))


def test_submodules_hooks_and_builds_have_no_effect(repository, source, server, tmp_path):
    text = f"services: {{web: {{image: 'app:1', build: {{context: {tmp_path}}}}}}}"
    modules = f'[submodule "sub"]\npath = sub\nurl = {repository.folder}\n'
    hook = f"#!/bin/sh\ntouch {tmp_path}/ran\n"
    first = repository.commit(
        {"compose.yaml": text, ".gitmodules": modules, "hooks/post-checkout": hook}
    )
    repository.git("update-index", "--add", "--cacheinfo", f"160000,{first},sub")
    repository.git("commit", "--message=submodule")
    assert not source().wanted().read().builds
    assert "no compose.yaml in sub" in fault_of(source({"Path": "sub"}))
    assert (server.fetches, (tmp_path / "ran").exists()) == (2, False)


def test_sizes_are_limited(repository, source, server, monkeypatch):
    repository.commit({"compose.yaml": "#" * (git.FILE_BYTES_MAX + 1)})
    assert "more than 4 MB" in fault_of(source())
    repository.commit({"compose.yaml": PLAIN, "large": random.Random(1).randbytes(2 << 20)})
    monkeypatch.setattr(git, "LIMITED", git.LIMITED.replace(str(git.PACK_BYTES_MAX // 512), "2048"))
    monkeypatch.setattr(git, "PACK_BYTES_MAX", 1 << 20)
    followed = source()
    assert [fault_of(followed) for _ in range(2)] == ["it has more than 1 MB"] * 2
    assert server.fetches == 2


def test_files_of_the_repository_are_mounted_read_only(repository, source):
    def bind(text):
        repository.commit({"compose.yaml": f"services: {{web: {{image: a, volumes: ['{text}']}}}}"})
        return source({"AllowHostAccess": "true"})

    repository.commit({"conf/a b": "1", "conf/sub/run": "2", "config": "3"})
    (repository.folder / "conf/sub/run").chmod(0o755)
    stack = bind("./conf:/etc/x:ro").wanted().read()
    assert mounted_files(stack) == {"/etc/x/a b": (b"1", 0o444), "/etc/x/sub/run": (b"2", 0o555)}
    assert mounted_files(bind("./config:/c:ro").wanted().read()) == {"/c": (b"3", 0o444)}
    assert "/app/conf/a b" in mounted_files(bind(".:/app:ro").wanted().read())
    assert "outside the repository" in fault_of(bind("../../etc:/x:ro"))
    assert "./data: the commit has no such file" in fault_of(bind("./data:/x:ro"))
    assert "add `:ro`" in fault_of(bind("./conf:/x"))
    (repository.folder / "conf/link").symlink_to("../config")
    assert "./conf/link: it is a symbolic link" in fault_of(bind("./conf:/x:ro"))


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (f"version https://git-lfs.github.com/spec/v1\noid sha256:{7:064}\nsize 9\n", "Git LFS"),
        (b"\0GITCRYPT\0" + bytes(range(20)), "git-crypt"),
    ],
)
def test_what_only_stands_for_a_file_is_refused(repository, source, content, said):
    texts = (
        "{services: {web: {image: a}}, secrets: {s: {file: f}}}",
        "{services: {web: {image: a}}, configs: {s: {file: f}}}",
        "{services: {web: {image: a, env_file: [{path: f, required: false}]}}}",
        "{services: {web: {image: a, volumes: ['./f:/f:ro']}}}",
    )
    files = {f"{number}.yml": text for number, text in enumerate(texts)}
    repository.commit({**files, "f": content, "e/compose.yaml": PLAIN, "e/.env": content})
    for path in (*files, "e"):
        assert said in fault_of(source({"Path": path}))
    repository.commit({"compose.yaml": PLAIN})
    assert image_of(source()) == "app:1", "a file that the stack does not use is no reason"


def test_a_name_of_both_a_branch_and_a_tag_is_refused(repository, source):
    repository.commit({"compose.yaml": PLAIN})
    repository.git("tag", "main")
    repository.commit({".env": "TAG=2"})
    assert "--ref refs/heads/main or --ref refs/tags/main" in fault_of(source({"Ref": "main"}))
    refs = "refs/heads/main", "refs/tags/main", ""
    assert [image_of(source({"Ref": ref})) for ref in refs] == ["app:2", "app:1", "app:2"]


def test_a_commit_that_is_no_tip_is_fetched_without_protocol_2(repository, source, monkeypatch):
    monkeypatch.setattr(git, "CONFIG", f"[protocol]\nversion = 0\n{git.CONFIG}")
    monkeypatch.setattr(git, "DEPTHS", (2, git.DEPTHS[-1]))
    commits = [repository.commit({"compose.yaml": PLAIN, ".env": f"TAG={n}"}) for n in range(4)]
    assert [image_of(source({"Ref": commits[n]})) for n in (0, 2)] == ["app:0", "app:2"]
    assert "has the commit 1111" in fault_of(source({"Ref": "1" * 40}))


def test_warnings_name_files_as_the_repository_does_and_no_values(repository, source):
    text = "services: {web: {image: a, links: [$OTHER], command: $WORD}}"
    repository.commit({"compose.yaml": "include: [a/web.yml]", "a/web.yml": text})
    stack = source(credentials={"Variable.OTHER": "hunter2"}).wanted().read()
    assert {one.partition(":")[0] for one in stack.warnings} == {"a/web.yml"}
    assert "hunter2" not in str(stack.warnings)
    assert stack.unset["WORD"].startswith("a/web.yml:1: the variable WORD is not set")


@pytest.mark.parametrize(
    "setting",
    [
        "command: 'run \"MARK'",
        "command: 'run ${MARK x}'",
        "command: 'run ${-MARK}'",
        "command: [run, {MARK: 1}]",
        "environment: {A: !MARK x}",
        "environment: {A: *MARK }",
        "environment: {A: !!bool MARK}",
        "environment: ['=MARK']",
        "environment: {A: '{{.Task.Slot MARK}}'}",
        "environment: {A: 'MARK{{index .Task.Slot 9}}'}",
        "env_file: lines",
        "env_file: [{path: lines, format: raw}]",
        "healthcheck: {test: [run MARK]}",
        "healthcheck: {test: 'http://:0/MARK'}",
        "healthcheck: {test: 'http://MARK/'}",
        "logging: {driver: syslog, options: {syslog-address: MARK}}",
        "logging: {driver: local, options: {tag: '{{MARK'}}",
    ],
)
def test_a_refusal_quotes_no_argument_and_no_value(setting):
    """Viewers read why a commit cannot be deployed."""
    files = {"compose.yaml": f"services: {{web: {{image: a, {setting}}}}}", "lines": "A MARK"}

    commit = SimpleNamespace(read=lambda path: files.get(path, "").encode())
    stack, faults = read_project("shop", commit, {"Path": "compose.yaml"}, {})
    if not faults:
        with pytest.raises(SpecError) as refusal:
            check_asked(read_service_spec(stack.services["shop_web"]))
        faults = [str(refusal.value)]
    assert "MARK" not in "".join(faults)
