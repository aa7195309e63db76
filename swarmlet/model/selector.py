"""Chooses sites by a text: `all`, `shop07,shop12` or `region=north,ring=canary`. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from swarmlet.fields.errors import SpecError
from swarmlet.model.fleet import check_labels, check_site_name
from swarmlet.util.records import dataclass

CHARACTERS_MAX = 4096
FORMS = "write `all`, names such as shop07,shop12, or labels such as region=north"


@dataclass(frozen=True, slots=True)
class Selector:
    #: A site needs each of these labels, with one of its values. Its name is the label `name`.
    wanted: Mapping[str, frozenset[str]]

    def selects(self, name: str, labels: Mapping[str, str]) -> bool:
        own = {**labels, "name": name}
        return all(own.get(key) in values for key, values in self.wanted.items())


def parse_selector(text: str) -> Selector:
    """Raises SpecError. An empty text, as of a variable that is not set, does not mean all."""
    if len(text) > CHARACTERS_MAX:
        raise SpecError("Sites", f"has more than {CHARACTERS_MAX} characters; use a label")
    terms = [term.strip() for term in text.split(",")]
    if terms == ["all"]:
        return Selector(frozendict())
    if "" in terms or "all" in terms or len({"=" in term for term in terms}) > 1:
        raise SpecError("Sites", FORMS)
    wanted: dict[str, frozenset[str]] = {}
    for term in terms:
        key, _, value = (term if "=" in term else f"name={term}").partition("=")
        try:
            if key == "name":
                check_site_name(value)
            check_labels({key: value}, is_selector=True)
        except SpecError:
            raise SpecError("Sites", f"{term[:70]!r} is not a name or a label; {FORMS}") from None
        wanted[key] = wanted.get(key, frozenset()) | {value}
    return Selector(frozendict(wanted))
