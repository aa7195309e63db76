"""What a machine can check of the house style: who imports whom, and what is pure."""

from __future__ import annotations

import ast
import fnmatch
import re
from collections.abc import Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent

#: Any package of swarmlet may import these.
BASE = "swarmlet util fields files streams"
#: What each package may import besides. A name with a dot is a part of a package.
MAY_IMPORT = {
    "raft": "",
    "overlay": "",
    "swarmlet": "",
    "util": "",
    "fields": "",
    "files": "",
    "streams": "",
    "docker": "",
    "grpc": "",
    "model": "docker.units",
    "identity": "",
    "swim": "",
    "storage": "",
    "cluster": "raft model identity swim",
    "transport": "cluster identity",
    "runtime": "docker",
    "images": "",
    "manager": "cluster model identity transport docker",
    "network": "engine.records engine.templates engine.host engine.cdifiles "
    "overlay cluster model runtime images docker",
    "engine": "storage.control overlay network model runtime images docker",
    "agent": "storage.control storage.copy engine network overlay cluster model transport identity "
    "runtime images docker",
    "build": "engine images runtime model grpc docker",
    "http": "model docker",
    "client": "http",
    "api": "upgrade http manager agent engine network build images runtime cluster model "
    "transport grpc docker identity.fleetca sitefile.table sitefile.settings sitefile.changes",
    "stack": "api.convert addons.ingress client model docker",
    "sitefile": "stack model docker",
    "addons": "sitefile runtime.syscalls runtime.mounttable runtime.helperprocess stack client "
    "http images model grpc docker",
    "upgrade": "model client runtime",
    "adopt": "stack api.convert client model",
    "setup": "model.nodefacts model.proxies model.versions upgrade overlay engine network runtime "
    "client",
    "cli": "sitefile stack addons setup upgrade adopt daemon client api.convert build.patterns "
    "images model docker",
    "daemon": "upgrade.layout raft overlay api http agent engine network "
    "manager build images runtime cluster transport identity swim "
    "storage.control model docker",
}
#: These packages, and any module whose docstring says "Pure", only decide. So they import nothing
#: that sees the clock, chance or the kernel.
PURE = tuple(
    f"swarmlet/{one}/" for one in ("fields", "api/convert", "stack/compose", "stack/kubernetes")
)
IMPURE = {"trio", "time", "socket", "os", "subprocess", "threading", "logging", "secrets"}

SOURCES = [
    path
    for package in ("raft", "overlay", "swarmlet")
    for path in (ROOT / package).rglob("*.py")
    if not path.is_relative_to(ROOT / "swarmlet/addons/dashboard/web")
]
TESTS = list((ROOT / "tests").rglob("*.py"))
#: Each file's text by its path from the root. A test looks at all: one for each would take minutes.
TEXTS = {p.relative_to(ROOT).as_posix(): p.read_text() for p in (*SOURCES, *TESTS)}
OURS = {name: text for name, text in TEXTS.items() if not name.startswith("tests/")}


def statements_in(node: ast.AST) -> Iterator[ast.AST]:
    """At any depth. ast.walk() would also go through all expressions, which import nothing."""
    for block in ("body", "orelse", "finalbody", "handlers", "cases"):
        for inner in getattr(node, block, ()):
            yield inner
            yield from statements_in(inner)


def imports_of(text: str) -> Iterator[str]:
    for node in statements_in(ast.parse(text)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, "absolute imports only"
            assert node.module
            if node.module == "swarmlet":  # `from swarmlet import wire` imports a module
                yield from (f"swarmlet.{alias.name}" for alias in node.names)
            else:
                yield node.module


def short(module: str) -> str:
    return module.removeprefix("swarmlet.")


@cache
def package_of(module: str) -> str | None:
    """None for a module that is not ours."""
    if module.partition(".")[0] not in ("raft", "overlay", "swarmlet"):
        return None
    first = short(module).partition(".")[0]
    return first if first in MAY_IMPORT else "swarmlet"


def module_of(path: str) -> str:
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def test_imports_point_down() -> None:
    faults = []
    for path, text in OURS.items():
        mine = package_of(module_of(path))
        assert mine != "swarmlet" or path.count("/") == 1, f"{path}: add its package to MAY_IMPORT"
        allowed = f"{mine} {MAY_IMPORT[mine or '']} {BASE * path.startswith('swarmlet/')}".split()
        for module in imports_of(text):
            theirs = package_of(module)
            is_part = any(f"{short(module)}.".startswith(f"{part}.") for part in allowed)
            if theirs is not None and theirs not in allowed and not is_part:
                faults.append(f"{path}: {mine} may not import {module}")
    assert faults == []


def test_nothing_imports_the_command_line_and_addons_use_only_the_client() -> None:
    """The daemon and the add-ons can call whatever a command can."""
    parts = {
        name: {part.partition(".")[0] for part in it.split()} for name, it in MAY_IMPORT.items()
    }
    assert [name for name, allowed in parts.items() if "cli" in allowed] == []
    assert not parts["addons"] & {"api", "daemon", "manager", "agent", "engine"}


def test_pure_modules_import_nothing_that_acts() -> None:
    faults = [
        f"{path} imports {module}"
        for path, text in OURS.items()
        if path.startswith(PURE)
        or re.search(r"\bPure\b(?! but)", ast.get_docstring(ast.parse(text)) or "")
        for module in imports_of(text)
        if module.partition(".")[0] in IMPURE
    ]
    assert faults == []


def test_records_have_one_decorator() -> None:
    standard = re.compile(r"^from dataclasses import .*\bdataclass\b|^@dataclasses\.", re.MULTILINE)
    ours = {name: text for name, text in OURS.items() if name.startswith("swarmlet/")}
    assert [name for name, text in ours.items() if standard.search(text)] == []


def test_no_modules_import_each_other_in_a_circle() -> None:
    """Imports that only the type checker sees do not count."""
    modules = {module_of(path): ast.parse(text) for path, text in OURS.items()}
    imported: dict[str, set[str]] = {}
    for name, tree in modules.items():
        checked = (n for n in tree.body if isinstance(n, ast.If))
        unseen = {
            id(n) for one in checked if ast.unparse(one.test) == "TYPE_CHECKING" for n in one.body
        }
        found = set()
        for node in statements_in(tree):
            if isinstance(node, ast.ImportFrom) and id(node) not in unseen:
                below = (f"{node.module}.{alias.name}" for alias in node.names)
                found |= {one if one in modules else node.module for one in below}
        imported[name] = {one for one in found if one and one in modules and one != name}
    TopologicalSorter(imported).prepare()  # raises CycleError, which names the modules


#: Folders that any machine has, and that files may speak of.
EVERYWHERE = {"/app", "/data", "/home", "/opt", "/root", "/src", "/srv", "/tmp", "/usr", "/var"}
#: Where this checkout is, and the folder of the machine's own that it is in.
PLACES = [str(place) for place in (ROOT, Path(*ROOT.parts[:2])) if str(place) not in EVERYWHERE]


def test_no_file_names_a_machine() -> None:
    """Nothing committed knows the machine it was written on."""
    # Only where a path begins: further down, a folder may have the same name by chance.
    paths = [re.compile(rf"(?<!\w){re.escape(place)}/") for place in PLACES]
    found = [name for name, text in TEXTS.items() if any(path.search(text) for path in paths)]
    assert found == []


NAMED = re.compile(r"\b(?:\w+/)*\w+\.py\b")


def test_modules_that_are_named_are_there() -> None:
    """What a docstring or comment says of the map must not outlive a renaming."""
    ends = {name.split("/", start)[-1] for name in TEXTS for start in range(name.count("/") + 1)}
    found = {name: set(NAMED.findall(text)) - ends for name, text in OURS.items()}
    assert {name: missing for name, missing in found.items() if missing} == {}


def test_every_package_explains_itself() -> None:
    packages = {name.rpartition("/")[0] for name in OURS}
    essays = {
        package: ast.get_docstring(ast.parse(OURS[f"{package}/__init__.py"])) or ""
        for package in packages
        if not package.endswith("/data")
    }
    assert [name for name, essay in essays.items() if not essay] == []


def test_the_task_controller_has_the_executor_run_its_containers() -> None:
    step = re.compile(r"supervisor\.(?:create|start|wait|stop|update|remove)\b")
    controller = (name for name in OURS if name.startswith("swarmlet/agent/"))
    assert [name for name in controller if step.search(OURS[name])] == []


#: Phrases that a reader has to decode, and how often they still stand in sources and docs. Write it
#: the plain way, and lower the number when you have removed some: it never goes up.
PHRASES = {
    r"(?<!there )(?<!There )\bis no (?!longer\b|more\b|other\b)": 1,  # "is not a"
    r"\bcannot be meant\b": 0,  # "is invalid"
    r"\bcannot be(?=[.,;:\")]|$)": 2,  # "is invalid", "is impossible"
    r"(?:^\s*|[.:;,] |# |#: |\"\"\")[Ww]ho (?!is\b|may\b)[a-z]+s\b": 13,  # "a client that asks"
    r"\b[Ii]t is none\b": 1,  # "it is not one"
    r"\bfor want of\b": 0,  # "since there is no", "without"
    r"\banew\b": 0,  # "again", "a new"
    r"\bnot built(?: yet|[;:])": 0,  # "is not supported": images are what is built here
}


def test_phrases_that_need_decoding_become_fewer() -> None:
    pages = [path.read_text() for path in (*ROOT.glob("docs/*.md"), ROOT / "README.md")]
    texts = [*OURS.values(), *pages]
    found = {
        phrase: sum(len(re.findall(phrase, text, re.MULTILINE)) for text in texts)
        for phrase in PHRASES
    }
    assert {phrase: n for phrase, n in found.items() if n > PHRASES[phrase]} == {}


#: What Python has only if it was built for a newer C library than those of uv and conda are.
NOT_IN_EVERY_PYTHON = re.compile(
    r"\b(?:os\.(?:RWF_|MFD_|P_PIDFD|pidfd_|memfd_|copy_file_range|getrandom)|signal\.pidfd_"
    r"|fcntl\.F_\w*SEAL|select\.EPOLLEXCLUSIVE|mmap\.MADV_FREE"
    r"|socket\.(?:TCP_NOTSENT_LOWAT|IPV6_DONTFRAG|IPV6_\w*PATHMTU|IPPROTO_MPTCP))"
)


def test_the_source_runs_on_the_pythons_of_uv_and_conda() -> None:
    users = [name for name, text in OURS.items() if NOT_IN_EVERY_PYTHON.search(text)]
    assert users == ["swarmlet/files/memfd.py"]  # which looks first


def test_pytest_passes_over_no_folder_of_tests(pytestconfig: pytest.Config) -> None:
    folders = {
        part for test in ROOT.glob("tests/**/test_*.py") for part in test.relative_to(ROOT).parts
    }
    passed_over = pytestconfig.getini("norecursedirs")
    assert [name for pattern in passed_over for name in fnmatch.filter(folders, pattern)] == []
