"""Expands the Go templates that users write into services and log tags, within limits. Pure.

They are expanded by the daemon, so each has a bound on its length and on its steps.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from swarmlet.docker.template import FUNCTIONS, Budget, Template, TemplateError, join
from swarmlet.docker.templateparser import Functions
from swarmlet.util.unusable import UnusableTemplate

#: What a secret, a config, or all templates in a task's spec together may make, and the work that
#: they may take: some 200,000 steps.
CHARACTERS_MAX, WORK_MAX = 1 << 21, 1 << 22


#: What a function in a template is given at most.
ARGUMENT_CHARACTERS_MAX = 100_000


def expand(
    text: str,
    words: Mapping[str, Any],
    field: str,
    *,
    functions: Functions | None = None,
    lenient: bool = False,
    budget: Budget | None = None,
    is_secret: bool = False,
) -> str:
    """Return *text* filled in with *words*; *field* has the text. Raises UnusableTemplate.

    If viewers may not see the field (*is_secret*), an error quotes no part of it.
    """

    def refusal(what: str, exc: TemplateError) -> UnusableTemplate:
        if is_secret and str(exc).endswith(("takes too many steps", "result is too long")):
            return UnusableTemplate(f"{field}: its template cannot be {what}: {exc}")
        if is_secret:
            example = 'write for example {{.Task.Slot}}, or {{"{{"}} for the two braces'
            return UnusableTemplate(f"{field}: its template cannot be {what}; {example}")
        return UnusableTemplate(f"{field}: {text[:60]!r} cannot be {what}: {exc}")

    if "{{" not in text:
        return text
    try:
        template = Template(text, SERVICE_FUNCTIONS if functions is None else functions)
    except TemplateError as exc:
        if lenient:
            return text
        raise refusal("read", exc) from None
    try:
        return template.render(words, budget or Budget(CHARACTERS_MAX, WORK_MAX))
    except TemplateError as exc:
        raise refusal("filled in", exc) from None


def task_words(id_: str, name: str, slot: int, node: str) -> dict[str, str]:
    """What `.Task` has that every node knows."""
    return {"ID": id_, "Name": name, "Slot": str(slot or node), "Ordinal": str(max(slot - 1, 0))}


def _bounded(function: Callable[..., Any]) -> Callable[..., Any]:
    """*function* for texts of users: they could have it double its own answer again and again."""

    def call(*arguments: Any) -> Any:
        if sum(len(a) for a in arguments if isinstance(a, str)) > ARGUMENT_CHARACTERS_MAX:
            raise ValueError("the text is too long")
        return function(*arguments)

    return call


#: Go's own, as in Docker's services.
_BUILT_IN = "and or not eq ne lt le gt ge index len slice print println printf html js urlquery"


SERVICE_FUNCTIONS: Functions = {
    **{name: _bounded(FUNCTIONS[name]) for name in _BUILT_IN.split()},
    "join": _bounded(lambda separator, *texts: join(texts, separator)),
}


#: As in Docker's tags of logs.
_FOR_TAGS = "join json lower split title truncate upper"


TAG_FUNCTIONS: Functions = {
    **SERVICE_FUNCTIONS,
    **{name: _bounded(FUNCTIONS[name]) for name in _FOR_TAGS.split()},
}
