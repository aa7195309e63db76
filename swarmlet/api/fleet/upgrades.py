"""/swarmlet/fleet/upgrade: on the hub, begins the rollout of a release of swarmlet.

PUT .../packages/DIGEST?size=N    give a package to the leader
POST                              {"Packages", "Timeout", "Monitor"} as for /swarmlet/upgrade, and
                                  {"Selector", "Waves", "Soak", "Bandwidth"} as for a stack
POST .../plan                     only tells the waves

The rollout has the name `swarmlet`, under which deployments.py shows and steers it.
"""

from __future__ import annotations

import json
from dataclasses import replace

from swarmlet.api.cluster.upgrade import read_request
from swarmlet.api.fleet import deployments
from swarmlet.api.fleet.records import the_hub
from swarmlet.api.host.installation import DIGEST
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import Right
from swarmlet.cluster.state import Draft
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.images.config import ImageConfig
from swarmlet.images.manifest import OCI_LAYER, Descriptor
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.manager.view import View
from swarmlet.model import FleetRevision, Package, Rollout, Table, Upgrade
from swarmlet.model.fleet import UPGRADE
from swarmlet.upgrade.layout import PACKAGE_BYTES_MAX

_PATH = "/swarmlet/fleet/upgrade"
#: The version that each site had before its first upgrade by the hub.
_REVISION_0 = FleetRevision(id=f"{UPGRADE}/0", stack=UPGRADE, is_complete=True)


async def receive_package(call: Call) -> Answer:
    the_hub(call)
    digest, size = call.params["digest"], call.request.query.number("size", 0)
    if not (DIGEST.fullmatch(digest) and 0 < size <= PACKAGE_BYTES_MAX):
        reason = f"give the SHA-256 of a package, and a size of at most {PACKAGE_BYTES_MAX} bytes"
        raise ApiError(400, reason)
    await call.node.images.ingest(Digest(digest), size, call.request.body.pieces())
    return Response(200)


async def _read(call: Call) -> tuple[FleetRevision, Rollout, Upgrade]:
    the_hub(call)
    fields = Fields(await call.request.body.json())
    revision, rollout = deployments.read_rollout(call, fields, UPGRADE)
    request = {name: fields.take(name) for name in ("Packages", "Timeout", "Monitor")}
    fields.done()
    upgrade, _ = read_request(Fields(request))
    revision = replace(revision, release=upgrade.release, upgrade_request=json.dumps(request))
    return revision, rollout, upgrade


async def plan(call: Call) -> Answer:
    revision, rollout, _ = await _read(call)
    return json_response(await deployments.write_plan(call, revision, rollout))


async def _as_image(store: ImageStore, package: Package) -> str:
    """Make the package the only layer of an image, which nothing runs, and return its name.

    So it is kept while a revision has it, is copied to other nodes of the hub, and is served to
    the sites as any layer is.
    """
    digest = Digest(package.digest)
    if not store.has(digest):
        raise SpecError("Packages", f"{digest} has not been uploaded")
    config = ImageConfig(store.platform.architecture, diff_ids=(digest,))
    image = await store.make(config, [Descriptor(digest, package.size, OCI_LAYER)], by_hand=False)
    if not store.is_complete(image.digest):
        raise SpecError("Packages", f"{digest} does not have {package.size} bytes")
    return f"swarmlet-package@{image.digest}"


async def _start(call: Call) -> None:
    revision, rollout, upgrade = await _read(call)
    images = {one.architecture: await _as_image(call.node.images, one) for one in upgrade.packages}

    def step(view: View, draft: Draft) -> str:
        if view.state.find(Table.ROLLOUT, UPGRADE) is None:
            draft.put(_REVISION_0)
        return deployments.begin(view, draft, replace(revision, images=frozendict(images)), rollout)

    await call.control.change(step)


ROUTES = (
    Route("POST", _PATH, Once(_start, 201, lambda made: {"Revision": int(made)}), Right.MANAGE),
    Route("POST", f"{_PATH}/plan", plan, Right.MANAGE),
    Route("PUT", f"{_PATH}/packages/{{digest}}", receive_package, Right.MANAGE),
)
