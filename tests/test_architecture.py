"""The rules of the architecture that a machine can check. Each is one table row."""

from __future__ import annotations

import ast
import fnmatch
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent

#: package or module -> those of ours that it may import; the longest prefix decides.
MAY_IMPORT: dict[str, set[str]] = {
    "raft": set(),
    "overlay": set(),
    "swarmlet": {"swarmlet.oldnames"},  # __init__.py: the essay, and the hooks for old names
    "swarmlet.oldnames": set(),
    "swarmlet.firstrelease": {"swarmlet.wire"},
    "swarmlet.boundary": {"swarmlet.files"},
    "swarmlet.codec": set(),
    "swarmlet.docker": {"swarmlet.fields", "swarmlet.files"},
    "swarmlet.fields": set(),
    "swarmlet.files": set(),
    "swarmlet.setup": {"overlay", "swarmlet.api.client", "swarmlet.runtime", "swarmlet.files"}
    | {"swarmlet.agent"},  # uninstall reads which addresses the host's bridges were given
    "swarmlet.waiting": set(),
    "swarmlet.treesizes": {"swarmlet.files", "swarmlet.runtime", "swarmlet.waiting"},
    "swarmlet.streams": {"swarmlet.waiting"},
    "swarmlet.sixaddresses": set(),
    "swarmlet.swim": {"swarmlet.sixaddresses"},
    "swarmlet.runtime": {"swarmlet", "swarmlet.fields", "swarmlet.files", "swarmlet.plainjson"}
    | {"swarmlet.docker", "swarmlet.waiting"},
    "swarmlet.h11stream": set(),
    "swarmlet.images": {
        "swarmlet.fields",
        "swarmlet.files",
        "swarmlet.h11stream",
        "swarmlet.streams",
        "swarmlet.waiting",
    },
    "swarmlet.model": {"swarmlet.fields"},
    "swarmlet.identity": {"swarmlet.files"},
    "swarmlet.lineage": set(),
    "swarmlet.state": {"swarmlet.model", "swarmlet.codec", "swarmlet.lineage"},
    "swarmlet.session": {"swarmlet.model"},
    "swarmlet.stack": {"swarmlet.cli.parsing", "swarmlet.docker", "swarmlet.files"}
    | {"swarmlet.api.convert", "swarmlet.fields"}  # to compare specs as the daemon does
    | {"swarmlet.ingress.certificates", "swarmlet.ingress.routes", "swarmlet.model"},
    "swarmlet.wire": {
        "raft",
        "swarmlet.identity",
        "swarmlet.swim",
        "swarmlet.session",
        "swarmlet.model",
        "swarmlet.state",
        "swarmlet.codec",
    },
    "swarmlet.transport": {"swarmlet.wire", "swarmlet.identity", "swarmlet.codec"}
    | {"swarmlet.streams", "swarmlet.waiting"},
    "swarmlet.store": {"raft", "swarmlet.state", "swarmlet.model", "swarmlet.codec"},
}
VOCABULARY = {
    "swarmlet.boundary",
    "swarmlet.codec",
    "swarmlet.fields",
    "swarmlet.lineage",
    "swarmlet.model",
    "swarmlet.session",
    "swarmlet.state",
    "swarmlet.streams",
    "swarmlet.wire",
    "swarmlet.transport",
    "swarmlet.treesizes",
    "swarmlet.waiting",
}
MAY_IMPORT |= {
    "swarmlet.manager": VOCABULARY | {"swarmlet.store", "swarmlet.identity", "swarmlet.docker"},
    "swarmlet.agent": VOCABULARY
    | {"swarmlet.files", "swarmlet.runtime", "swarmlet.images", "overlay"}
    | {"swarmlet", "swarmlet.docker"},
    "swarmlet.build.patterns": {"swarmlet.files"},
    "swarmlet.build": {"swarmlet", "swarmlet.agent", "swarmlet.images", "swarmlet.runtime"}
    | {
        "swarmlet.fields",
        "swarmlet.build.patterns",
        "swarmlet.grpc",
        "swarmlet.model",
        "swarmlet.files",
    }
    | {"swarmlet.docker"}
    | {"swarmlet.treesizes", "swarmlet.waiting"},
    "swarmlet.grpc": {"swarmlet.streams", "swarmlet.waiting"},
    "swarmlet.inventory": {"swarmlet", "swarmlet.fields", "swarmlet.files", "swarmlet.images"},
    "swarmlet.api": VOCABULARY
    | {"swarmlet.manager", "swarmlet.agent", "swarmlet.images", "swarmlet.runtime"}
    | {"swarmlet.build", "swarmlet.grpc"}
    | {"swarmlet.docker", "swarmlet.files", "swarmlet.h11stream", "swarmlet.api.client"},
    "swarmlet.api.client": {"swarmlet.api.plainhttp", "swarmlet.plainjson"},
    "swarmlet.cri": {"swarmlet", "swarmlet.api", "swarmlet.api.client", "swarmlet.docker"}
    | {"swarmlet.waiting"}
    | {"swarmlet.fields", "swarmlet.grpc", "swarmlet.streams"},
    "swarmlet.functions": {"swarmlet", "swarmlet.api", "swarmlet.api.client", "swarmlet.docker"}
    | {"swarmlet.waiting"}
    | {"swarmlet.cli.parsing", "swarmlet.fields", "swarmlet.files", "swarmlet.images"},
    "swarmlet.ingress": {"swarmlet.api", "swarmlet.api.client", "swarmlet.fields"}
    | {"swarmlet.waiting"}
    | {"swarmlet.files", "swarmlet.model", "swarmlet.streams"}
    | {"swarmlet.ingress.certificates", "swarmlet.ingress.routes"},
    "swarmlet.ingress.certificates": {"swarmlet.files"},
    "swarmlet.ingress.routes": {"swarmlet.fields", "swarmlet.streams"},
    "swarmlet.api.plainhttp": set(),
    "swarmlet.plainjson": set(),
    "swarmlet.cli.parsing": {"swarmlet.docker"},
    "swarmlet.cli": {
        "swarmlet",  # its version
        "swarmlet.api.convert",  # to compare specs as the daemon does
        "swarmlet.cli.parsing",
        "swarmlet.stack",
        "swarmlet.docker",
        "swarmlet.fields",
        "swarmlet.files",
        "swarmlet.cri",
        "swarmlet.functions",
        "swarmlet.ingress",
        "swarmlet.ingress.certificates",
        "swarmlet.ingress.routes",
        "swarmlet.api.client",
        "swarmlet.api.plainhttp",
        "swarmlet.plainjson",
        "swarmlet.build.patterns",
        "swarmlet.images",  # its errors, where archives are read
        "swarmlet.inventory",
        "swarmlet.model",
        "swarmlet.setup",
        "swarmlet.daemon",  # `swarmlet daemon` runs it
    },
}
MAY_IMPORT["swarmlet.api.convert"] = MAY_IMPORT["swarmlet.api"] | {"swarmlet.api"}
MAY_IMPORT["swarmlet.api"] |= {"swarmlet.api.convert"}
MAY_IMPORT["swarmlet.daemon"] = set(MAY_IMPORT)  # composition sees everything
FOR_ALL = {"swarmlet.numerals", "swarmlet.prefixes", "swarmlet.quickclass", "swarmlet.texts"}
MAY_IMPORT |= {module: set() for module in FOR_ALL}
for module in MAY_IMPORT:
    if module.startswith("swarmlet"):
        MAY_IMPORT[module] = MAY_IMPORT[module] | FOR_ALL

#: pure modules, or folders of them, decide, so they see neither clock nor chance nor kernel.
PURE = {
    "raft/messages.py",
    "raft/log.py",
    "raft/outline.py",
    "raft/places.py",
    "raft/quorum.py",
    "raft/distances.py",
    "raft/membership.py",
    "raft/config.py",
    "raft/progress.py",
    "raft/reads.py",
    "raft/trace.py",
    "raft/values.py",
    "raft/elections.py",
    "raft/core.py",
    "raft/comparing.py",
    "raft/heartbeats.py",
    "raft/replication.py",
    "overlay/topology.py",
    "overlay/ports.py",
    "overlay/values.py",
    "overlay/naming.py",
    "overlay/tables.py",
    "overlay/retirement.py",
    "overlay/names.py",
    "overlay/publishing.py",
    "overlay/shutin.py",
    "overlay/internal.py",
    "overlay/hostlinks.py",
    "swarmlet/prefixes.py",
    "overlay/clashes.py",
    "overlay/mesh.py",
    "overlay/contacts.py",
    "overlay/senders.py",
    "overlay/dns.py",
    "overlay/rulesets.py",
    "overlay/virtual.py",
    "overlay/resources.py",
    "overlay/desired.py",
    "overlay/drafts.py",
    "overlay/crossing.py",
    "overlay/lans.py",
    "overlay/arp.py",
    "overlay/parts.py",
    "overlay/plan.py",
    "overlay/balancing.py",
    "swarmlet/docker/ages.py",
    "swarmlet/codec.py",
    "swarmlet/docker/detachkeys.py",
    "swarmlet/docker/multiplexing.py",
    "swarmlet/docker/podlabels.py",
    "swarmlet/docker/sizes.py",
    "swarmlet/docker/switches.py",
    "swarmlet/docker/times.py",
    "swarmlet/fields",
    "swarmlet/session.py",
    "swarmlet/model/__init__.py",
    "swarmlet/model/specs.py",
    "swarmlet/model/facts.py",
    "swarmlet/model/objects.py",
    "swarmlet/model/status.py",
    "swarmlet/model/subnets.py",
    "swarmlet/model/validation.py",
    "swarmlet/model/networkchecks.py",
    "swarmlet/state.py",
    "swarmlet/wire.py",
    "swarmlet/agent/assignment.py",
    "swarmlet/daemon/facts.py",
    "swarmlet/agent/container.py",
    "swarmlet/agent/detours.py",
    "swarmlet/agent/faulty.py",
    "swarmlet/agent/healthcheck.py",
    "swarmlet/agent/ids.py",
    "swarmlet/agent/lifecycle.py",
    "swarmlet/agent/templates.py",
    "swarmlet/model/secretvariables.py",
    "swarmlet/agent/listeners.py",
    "swarmlet/agent/standalone/lifecycle.py",
    "swarmlet/agent/standalone/names.py",
    "swarmlet/agent/standalone/networks.py",
    "swarmlet/agent/standalone/owners.py",
    "swarmlet/agent/standalone/records.py",
    "swarmlet/agent/building.py",
    "swarmlet/agent/standalone/uses.py",
    "swarmlet/agent/topology.py",
    "swarmlet/swim/messages.py",
    "swarmlet/swim/config.py",
    "swarmlet/swim/knobs.py",
    "swarmlet/swim/events.py",
    "swarmlet/swim/members.py",
    "swarmlet/swim/membership.py",
    "swarmlet/swim/awareness.py",
    "swarmlet/swim/roundtrips.py",
    "swarmlet/swim/suspicion.py",
    "swarmlet/swim/dissemination.py",
    "swarmlet/swim/antientropy.py",
    "swarmlet/swim/probing.py",
    "swarmlet/swim/contacts.py",
    "swarmlet/swim/moves.py",
    "swarmlet/swim/userevents.py",
    "swarmlet/swim/exchanges.py",
    "swarmlet/swim/core.py",
    "swarmlet/lineage.py",
    "swarmlet/manager/view.py",
    "swarmlet/manager/census.py",
    "swarmlet/manager/crews.py",
    "swarmlet/manager/holdings.py",
    "swarmlet/manager/loads.py",
    "swarmlet/manager/orchestrator.py",
    "swarmlet/manager/places.py",
    "swarmlet/manager/jobs.py",
    "swarmlet/manager/resting.py",
    "swarmlet/manager/updater.py",
    "swarmlet/manager/scheduler.py",
    "swarmlet/manager/fitting.py",
    "swarmlet/manager/candidates.py",
    "swarmlet/manager/addresses.py",
    "swarmlet/manager/allocator.py",
    "swarmlet/manager/ports.py",
    "swarmlet/manager/subnets.py",
    "swarmlet/manager/assignments.py",
    "swarmlet/manager/readers.py",
    "swarmlet/manager/editions.py",
    "swarmlet/manager/parcels.py",
    "swarmlet/manager/endpoints.py",
    "swarmlet/manager/roster.py",
    "swarmlet/manager/liveness.py",
    "swarmlet/manager/membership.py",
    "swarmlet/manager/changes.py",
    "swarmlet/manager/logins.py",
    "swarmlet/manager/clock.py",
    "swarmlet/manager/gossipkeys.py",
    "swarmlet/manager/gossippreset.py",
    "swarmlet/manager/decisions.py",
    "swarmlet/manager/placement.py",
    "swarmlet/manager/bindings.py",
    "swarmlet/manager/homes.py",
    "swarmlet/manager/orders.py",
    "swarmlet/manager/reaper.py",
    "swarmlet/setup/doctor/iptables.py",
    "swarmlet/runtime/accounts.py",
    "swarmlet/runtime/bpf.py",
    "swarmlet/runtime/defaults.py",
    "swarmlet/runtime/devices.py",
    "swarmlet/runtime/seccomp_default.py",
    "swarmlet/runtime/spec.py",
    "swarmlet/runtime/statistics.py",
    "swarmlet/runtime/mounts.py",
    "swarmlet/runtime/steps.py",
    "swarmlet/runtime/plan.py",
    "swarmlet/runtime/parts.py",
    "swarmlet/runtime/rootfs.py",
    "swarmlet/runtime/validation.py",
    "swarmlet/runtime/values.py",
    "swarmlet/runtime/audit/outside.py",
    "swarmlet/runtime/oci/arguments.py",
    "swarmlet/runtime/oci/bundleplan.py",
    "swarmlet/runtime/oci/config.py",
    "swarmlet/runtime/oci/mounts.py",
    "swarmlet/runtime/oci/processes.py",
    "swarmlet/runtime/oci/reports.py",
    "swarmlet/runtime/oci/resources.py",
    "swarmlet/runtime/oci/steps.py",
    "swarmlet/runtime/others/calls.py",
    "swarmlet/runtime/others/document.py",
    "swarmlet/files/tarheads.py",
    "swarmlet/files/urls.py",
    "swarmlet/images/reference.py",
    "swarmlet/images/manifest.py",
    "swarmlet/images/document.py",
    "swarmlet/images/config.py",
    "swarmlet/images/changes.py",
    "swarmlet/images/catalog.py",
    "swarmlet/images/table.py",
    "swarmlet/images/tarstream.py",
    "swarmlet/images/compression.py",
    "swarmlet/images/words.py",
    "swarmlet/cri/messages.py",
    "swarmlet/cri/pause.py",
    "swarmlet/cri/records.py",
    "swarmlet/cri/spdy.py",
    "swarmlet/functions/retrying.py",
    "swarmlet/functions/scaling.py",
    "swarmlet/functions/spec.py",
    "swarmlet/ingress/certificates.py",
    "swarmlet/ingress/routes.py",
    "swarmlet/grpc/messages.py",
    "swarmlet/inventory/differences.py",
    "swarmlet/inventory/documents.py",
    "swarmlet/inventory/ecosystems.py",
    "swarmlet/inventory/goprograms.py",
    "swarmlet/inventory/osv.py",
    "swarmlet/inventory/packages.py",
    "swarmlet/inventory/trees.py",
    "swarmlet/build/classic.py",
    "swarmlet/build/errors.py",
    "swarmlet/build/events.py",
    "swarmlet/build/evaluation.py",
    "swarmlet/build/hints.py",
    "swarmlet/build/instructions.py",
    "swarmlet/build/kit/frontend.py",
    "swarmlet/build/kit/protocol.py",
    "swarmlet/build/modes.py",
    "swarmlet/build/patterns.py",
    "swarmlet/build/plan.py",
    "swarmlet/build/pruning.py",
    "swarmlet/build/questions.py",
    "swarmlet/build/reading.py",
    "swarmlet/build/request.py",
    "swarmlet/api/convert",
    "swarmlet/api/containers/logoptions.py",
    "swarmlet/api/cluster/lookup.py",
    "swarmlet/api/cluster/masking.py",
    "swarmlet/api/calls/rights.py",
    "swarmlet/cli/buildlines.py",
    "swarmlet/docker/loglines.py",
    "swarmlet/cli/parsing.py",
    "swarmlet/cli/progress.py",
    "swarmlet/cli/tasks.py",
    "swarmlet/docker/absent.py",
    "swarmlet/docker/printf.py",
    "swarmlet/docker/template.py",
    "swarmlet/docker/templatefunctions.py",
    "swarmlet/docker/templatetree.py",
    "swarmlet/cli/stackplan.py",
    "swarmlet/stack",
}
IMPURE = {
    "trio",
    "time",
    "socket",
    "os",
    "subprocess",
    "threading",
    "logging",
    "secrets",
}

SOURCES = [p for package in ("raft", "overlay", "swarmlet") for p in (ROOT / package).rglob("*.py")]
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


@cache
def package_of(module: str) -> str | None:
    names = [key for key in MAY_IMPORT if f"{module}.".startswith(f"{key}.")]
    return max(names, key=len, default=None)


def test_imports_point_down() -> None:
    faults = []
    for name, text in OURS.items():
        mine = package_of(name.removesuffix(".py").removesuffix("/__init__").replace("/", "."))
        assert mine is not None, name
        is_pure = bool({name, name.rpartition("/")[0]} & PURE)
        for module in imports_of(text):
            theirs = package_of(module)
            if theirs not in (None, mine) and theirs not in MAY_IMPORT[mine]:
                faults.append(f"{name}: {mine} may not import {module}")
            if is_pure and module.partition(".")[0] in IMPURE:
                faults.append(f"{name}: a pure module imports {module}")
    assert faults == []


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
    """What for, the life of one thing, what always holds."""
    packages = {name.rpartition("/")[0] for name in OURS}
    essays = {
        package: ast.get_docstring(ast.parse(OURS[f"{package}/__init__.py"])) or ""
        for package in packages
        if not package.endswith("/data")
    }
    assert [name for name, essay in essays.items() if len(essay.splitlines()) < 10] == []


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
    assert users == ["swarmlet/files/memory.py"]  # which looks first


def test_pytest_passes_over_no_folder_of_tests(pytestconfig: pytest.Config) -> None:
    folders = {
        part for test in ROOT.glob("tests/**/test_*.py") for part in test.relative_to(ROOT).parts
    }
    passed_over = pytestconfig.getini("norecursedirs")
    assert [name for pattern in passed_over for name in fnmatch.filter(folders, pattern)] == []
