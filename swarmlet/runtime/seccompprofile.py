"""A profile of system calls in Docker's JSON format, read before anything is made of it.

Pure. `read_profile` checks a profile where a user gives it, and again in `Filters` before it is
compiled: what passes here can be loaded. Field names are taken in any case, as Go's decoder does;
an unknown field is refused, since a rule under a misspelt name would be no rule at all.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Callable, Mapping

from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Field, shown

TYPE_CHECKING = False
if TYPE_CHECKING:  # swarmlet-oci lives for milliseconds
    from typing import Any

#: <seccomp.h>
ACTIONS = {
    "SCMP_ACT_KILL": 0x00000000,
    "SCMP_ACT_KILL_THREAD": 0x00000000,
    "SCMP_ACT_KILL_PROCESS": 0x80000000,
    "SCMP_ACT_TRAP": 0x00030000,
    "SCMP_ACT_ERRNO": 0x00050000,
    "SCMP_ACT_TRACE": 0x7FF00000,  # without a tracer the call fails with ENOSYS
    "SCMP_ACT_LOG": 0x7FFC0000,
    "SCMP_ACT_ALLOW": 0x7FFF0000,
}
OPERATORS = {
    "SCMP_CMP_NE": 1,
    "SCMP_CMP_LT": 2,
    "SCMP_CMP_LE": 3,
    "SCMP_CMP_EQ": 4,
    "SCMP_CMP_GE": 5,
    "SCMP_CMP_GT": 6,
    "SCMP_CMP_MASKED_EQ": 7,
}
#: The kernel's MAX_ERRNO; a larger number would be cut to another one.
ERRNO_MAX = 4095
ARGUMENTS = 6
CALLS_MAX = 10_000
WORD_MAX = (1 << 64) - 1
#: Go's names of architectures (GOARCH), which conditions use.
KERNEL = re.compile(r"[0-9]{1,5}\.[0-9]{1,5}(\.[0-9]{1,5})?\Z")
FLAGS = re.compile(r"SECCOMP_FILTER_FLAG_(TSYNC|LOG|SPEC_ALLOW|WAIT_KILLABLE_RECV)\Z")
#: A name that none of the kernel's is passed over, for some know fewer calls than others; so what
#: cannot be one, such as "chmod, chown", would block nothing.
NAME = re.compile(r"[a-z0-9_]+\Z")
ARCHITECTURE = re.compile(r"SCMP_ARCH_[A-Z0-9_]+\Z")
#: Fields without effect, for people who read the file.
REMARKS = ("comment", "$schema")

Reader = Callable[[Field], "Any"]


def read_profile(text: str, path: str = "seccomp") -> Mapping[str, Any]:
    """Return the profile in *text*, with its fields as Docker spells them.

    Raises SpecError with the path, from *path* on, of the first thing that is invalid.
    """
    try:
        document = Field(parse_json(text), path)
    except ValueError as failure:
        raise SpecError(path, f"the profile is not JSON: {failure}") from None
    profile = _object(document, PROFILE)
    _number_of(profile, "defaultErrno")
    if "defaultAction" not in profile:
        document["defaultAction"].refuse("is missing; write for example SCMP_ACT_ERRNO")
    return profile


def _object(field: Field, readers: Mapping[str, Reader]) -> dict[str, Any]:
    """Read an object whose fields *readers* know; null counts as not given."""
    spelt = {name.lower(): name for name in readers}
    found = {}
    for key, item in field.required().members().items():
        name = spelt.get(key.lower())
        if name is None:
            if key.lower() not in REMARKS:
                known = ", ".join(readers)
                Field(None, item.path[:200]).refuse(f"is not a field here; there are {known}")
        elif name in found:
            item.refuse("is given twice")
        elif item.is_given:
            found[name] = readers[name](item)
    return found


def _list_of(reader: Reader) -> Reader:
    return lambda field: [reader(item) for item in field.items(most=CALLS_MAX)]


def _one_of(known: Mapping[str, int]) -> Reader:
    def read(field: Field) -> str:
        text = field.filled_text()
        if text not in known:
            field.refuse(f"{shown(text)} is not one of {', '.join(known)}")
        return text

    return read


def _like(pattern: re.Pattern[str], example: str) -> Reader:
    def read(field: Field) -> str:
        text = field.filled_text()
        if not pattern.match(text):
            field.refuse(f"{shown(text)} is invalid; write for example {example}")
        return text

    return read


def _number(most: int) -> Reader:
    return lambda field: field.integer(least=0, most=most)


def _comparison(field: Field) -> dict[str, Any]:
    found = _object(field, COMPARISON)
    for name in ("index", "op"):
        if name not in found:
            field[name].refuse("is missing")
    return {"value": 0, "valueTwo": 0, **found}


def _call(field: Field) -> dict[str, Any]:
    found = _object(field, CALL)
    _number_of(found, "errno")
    if "action" not in found:
        field["action"].refuse("is missing; write for example SCMP_ACT_ALLOW")
    if found.get("names") and "name" in found:
        field["name"].refuse("goes with no names; put it among them")
    if not found.get("names"):
        if "name" not in found:
            field["names"].refuse("names no system call")
        found["names"] = [found["name"]]
    return found


def _errno(field: Field) -> int:
    name = field.filled_text()
    if name not in errno.errorcode.values():
        field.refuse(f"{shown(name)} is not an error; write for example EPERM")
    return int(getattr(errno, name))


def _number_of(found: dict[str, Any], name: str) -> None:
    """Podman's profiles name an error, and most say its number as well, which counts."""
    if name in found:
        found.setdefault(f"{name}Ret", found.pop(name))


def _listener(field: Field) -> str:
    if field.value != "":
        field.refuse("notifications of system calls are not supported; leave it out")
    return ""


CONDITION: Mapping[str, Reader] = {
    "arches": _list_of(Field.filled_text),
    "caps": _list_of(_like(re.compile(r"CAP_[A-Z_]+\Z"), "CAP_SYS_ADMIN")),
    "minKernel": _like(KERNEL, "4.8"),
}
COMPARISON: Mapping[str, Reader] = {
    "index": _number(ARGUMENTS - 1),
    "value": _number(WORD_MAX),
    "valueTwo": _number(WORD_MAX),
    "op": _one_of(OPERATORS),
}
CALL: Mapping[str, Reader] = {
    "names": _list_of(_like(NAME, "chmod")),
    "name": _like(NAME, "chmod"),
    "action": _one_of(ACTIONS),
    "errnoRet": _number(ERRNO_MAX),
    "errno": _errno,
    "args": _list_of(_comparison),
    "includes": lambda field: _object(field, CONDITION),
    "excludes": lambda field: _object(field, CONDITION),
}
PROFILE: Mapping[str, Reader] = {
    "defaultAction": _one_of(ACTIONS),
    "defaultErrnoRet": _number(ERRNO_MAX),
    "defaultErrno": _errno,
    "architectures": _list_of(_like(ARCHITECTURE, "SCMP_ARCH_X86_64")),
    "archMap": _list_of(
        lambda field: _object(
            field,
            {
                "architecture": _like(ARCHITECTURE, "SCMP_ARCH_X86_64"),
                "subArchitectures": _list_of(_like(ARCHITECTURE, "SCMP_ARCH_X86")),
            },
        )
    ),
    "syscalls": _list_of(_call),
    # Of one thread, and without notifications, none of them takes anything away that is asked.
    "flags": _list_of(_like(FLAGS, "SECCOMP_FILTER_FLAG_LOG")),
    "listenerPath": _listener,
    "listenerMetadata": _listener,
}
