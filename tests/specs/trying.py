"""Trying one odd document: the answer is a success that is true, or a refusal that names a field.

Each function returns what is wrong, or "". What was made is removed again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, TypeAlias

from swarmlet.api.convert.create import read_create
from swarmlet.api.convert.localnetwork import read_local_network
from swarmlet.api.convert.network import read_network_spec
from swarmlet.api.convert.node import read_node_spec
from swarmlet.api.convert.service import read_service_spec
from swarmlet.api.convert.swarm import read_cluster_spec
from swarmlet.fields.errors import SpecError
from swarmlet.model import ClusterSpec
from swarmlet.util.codec import pack, unpack_untrusted
from swarmlet.util.unusable import UnusableTemplate
from tests.specs import documents
from tests.specs.hosting import build
from tests.specs.leader import Leader
from tests.specs.odd import Place, completed, names_one_of, put

Places: TypeAlias = dict[Place, Any]
Try: TypeAlias = Callable[[Leader, Any, Places], Awaitable[str]]

#: Characters of a refusal that somebody can still read.
REFUSAL_CHARACTERS_MAX = 2100


def complain_of_refusal(status: int, answer: Any, places: Places) -> str:
    """What is wrong with a refusal."""
    message = str(answer["message"])
    if not 400 <= status < 500:
        return f"{status}: {message}"
    if len(message) > REFUSAL_CHARACTERS_MAX:
        return f"the refusal has {len(message)} characters"
    if status in (404, 409) or message.startswith("No such "):  # it is about another object
        return ""
    return "" if names_one_of(message, places) else f"the refusal names no field: {message}"


async def try_service(leader: Leader, document: Any, places: Places) -> str:
    status, answer = await leader.ask("POST", "/services/create", document)
    if status != 201:
        return complain_of_refusal(status, answer, places)
    id_ = answer["ID"]
    try:
        return await _look_at_service(leader, id_)
    finally:
        status, answer = await leader.ask("DELETE", f"/services/{id_}")
        assert status == 200, f"it cannot be removed: {answer}"
        leader.end_tasks()
        await leader.work()
        await leader.work()
        state = leader.leadership.store.state
        assert not state.tasks, "its tasks stay"


async def _look_at_service(leader: Leader, id_: str) -> str:
    status, shown = await leader.ask("GET", f"/services/{id_}")
    if status != 200:
        return f"inspect answers {status}: {shown}"
    kept = leader.leadership.store.state.services[id_].spec
    meant = replace(kept, as_written={})
    if read_service_spec(shown["Spec"]) != meant:
        return "inspect shows another spec than the one that is kept"
    _, written = await leader.ask("GET", f"/services/{id_}?insertDefaults=false")
    if read_service_spec(written["Spec"], kept) != meant:
        return "as it was written, it is another spec than the one that is kept"
    for task in await leader.work():
        try:
            build(task)
        except (UnusableTemplate, SpecError) as exc:
            return f"taken, but no node can make it: {exc}"
    status, listed = await leader.ask("GET", "/tasks")
    return "" if status == 200 else f"the list of tasks answers {status}: {listed}"


async def try_network(
    leader: Leader, document: Any, places: Places, *, of_cluster: bool = False
) -> str:
    """A network of this host, or with *of_cluster* one of the swarm."""
    ask = partial(leader.ask, of_cluster=of_cluster)
    status, answer = await ask("POST", "/networks/create", document)
    if status != 201:
        return complain_of_refusal(status, answer, places)
    await leader.work()
    status, shown = await ask("GET", f"/networks/{answer['Id']}")
    if status != 200:
        return f"inspect answers {status}: {shown}"
    status, answer = await ask("DELETE", f"/networks/{answer['Id']}")
    return "" if status == 204 else f"it cannot be removed: {answer}"


async def _update(
    leader: Leader, document: Any, places: Places, *, target: str, show: str, base: Any
) -> str:
    """Change what is there already, have all work with it, and change it back."""
    for wanted in (document, base):
        _, shown = await leader.ask("GET", show)
        version = shown["Version"]["Index"]
        status, answer = await leader.ask("POST", f"{target}?version={version}", wanted)
        if status != 200:
            return complain_of_refusal(status, answer, places)
        await leader.work()
        status, shown = await leader.ask("GET", show)
        if status != 200:
            return f"inspect answers {status}: {shown}"
    return ""


async def try_payload(kind: str, leader: Leader, document: Any, places: Places) -> str:
    status, answer = await leader.ask("POST", f"/{kind}/create", document)
    if status != 201:
        return complain_of_refusal(status, answer, places)
    status, shown = await leader.ask("GET", f"/{kind}/{answer['ID']}")
    if status != 200:
        return f"inspect answers {status}: {shown}"
    status, answer = await leader.ask("DELETE", f"/{kind}/{answer['ID']}")
    return "" if status == 204 else f"it cannot be removed: {answer}"


async def try_token(leader: Leader, document: Any, places: Places) -> str:
    status, answer = await leader.ask("POST", "/swarmlet/tokens", document)
    return "" if status == 201 else complain_of_refusal(status, answer, places)


async def try_container(leader: Leader, document: Any, places: Places) -> str:
    """One that is run by hand: made, shown, stored and read again, and removed."""
    status, answer = await leader.ask("POST", "/containers/create?name=box", document)
    if status != 201:
        return complain_of_refusal(status, answer, places)
    status, shown = await leader.ask("GET", "/containers/box/json")
    if status != 200:
        return f"inspect answers {status}: {shown}"
    (container,) = leader.node.engine.containers.values()
    record = container.record
    if unpack_untrusted(type(record), pack(record)) != record:
        return "it is read back as another one"
    status, answer = await leader.ask("DELETE", "/containers/box?force=1&v=1")
    return "" if status == 204 else f"it cannot be removed: {answer}"


async def try_volume(leader: Leader, document: Any, places: Places) -> str:
    status, answer = await leader.ask("POST", "/volumes/create", document)
    if status != 201:
        return complain_of_refusal(status, answer, places)
    status, removed = await leader.ask("DELETE", f"/volumes/{answer['Name']}")
    return "" if status == 204 else f"it cannot be removed: {removed}"


async def document_of(kind: str, leader: Leader) -> Any:
    """A document of *kind* with every field, and what it speaks of in the swarm."""
    _, document, read = KINDS[kind]
    document = completed(document, read)
    if kind == "service":
        await leader.ask("POST", "/networks/create", {**documents.NETWORK, "Name": "back"})
        for name in ("Secret", "Config"):
            body = {**documents.PAYLOAD, "Name": name.lower()}
            _, made = await leader.ask("POST", f"/{name.lower()}s/create", body)
            place = ("TaskTemplate", "ContainerSpec", f"{name}s", 0, f"{name}ID")
            put(document, place, made["ID"])
    return document


#: Kind of object: how one is tried, a document with all of its fields, and what reads that.
KINDS: Mapping[str, tuple[Try, Any, Callable[[Any], object]]] = {
    "service": (try_service, documents.SERVICE, read_service_spec),
    "network": (partial(try_network, of_cluster=True), documents.NETWORK, read_network_spec),
    "lan": (partial(try_network, of_cluster=True), documents.LAN, read_network_spec),
    "secret": (partial(try_payload, "secrets"), documents.PAYLOAD, repr),
    "config": (partial(try_payload, "configs"), documents.PAYLOAD, repr),
    "node": (
        partial(_update, target="/nodes/n2/update", show="/nodes/n2", base=documents.NODE),
        documents.NODE,
        read_node_spec,
    ),
    "swarm": (
        partial(_update, target="/swarm/update", show="/swarm", base=documents.CLUSTER),
        documents.CLUSTER,
        lambda body: read_cluster_spec(body, ClusterSpec()),
    ),
    "token": (try_token, documents.TOKEN, repr),
    "container": (try_container, documents.CONTAINER, read_create),
    "local network": (try_network, documents.LOCAL_NETWORK, read_local_network),
    "volume": (try_volume, documents.VOLUME, repr),
}
