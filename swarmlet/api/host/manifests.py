"""What a registry has by a name, document by document, for `swarmlet manifest`.

An image is written as docker's client keeps it in its folder `manifests`.
"""

from __future__ import annotations

import base64
import json
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from swarmlet.api.calls.call import Call, Route
from swarmlet.api.calls.exchange import Answer, json_response
from swarmlet.api.calls.rights import Right
from swarmlet.fields.reader import Fields
from swarmlet.images.manifest import OCI_MANIFEST, describe
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.reference import Reference, parse_digest, parse_reference

if TYPE_CHECKING:
    from swarmlet.images.lists import Listed


def _policy(call: Call, name: Reference) -> RegistryPolicy:
    """This node's, or one that takes the registry of *name* without TLS if the user wants that."""
    policy = call.node.images.registries
    if not call.request.query.flag("insecure"):
        return policy
    return replace(policy, insecure=policy.insecure | {name.registry})


async def read_manifest(call: Call) -> Answer:
    from swarmlet.images.credentials import decode_credentials_untrusted
    from swarmlet.images.lists import read_images

    name = parse_reference(call.params["name"])
    credentials = decode_credentials_untrusted(call.request.headers.get("x-registry-auth", ""))
    each = call.request.query.flag("each")
    data, images = await read_images(name, _policy(call, name), credentials, each=each)
    return json_response({"Manifest": json.loads(data), "Images": [_write(one) for one in images]})


def _write(one: Listed) -> dict[str, Any]:
    is_oci = one.target.media_type == OCI_MANIFEST
    return {
        "Ref": one.name.familiar,
        "Descriptor": describe(one.target),
        "Raw": base64.b64encode(one.data).decode(),
        "OCIManifest" if is_oci else "SchemaV2Manifest": json.loads(one.data),
    }


async def push_manifests(call: Call) -> Answer:
    """Make a list of images that the registry has, and give it a name there."""
    from swarmlet.images.credentials import decode_credentials_untrusted
    from swarmlet.images.lists import push_list

    name = parse_reference(call.params["name"])
    credentials = decode_credentials_untrusted(call.request.headers.get("x-registry-auth", ""))
    fields = Fields(await call.request.body.json())
    images = [_read(one) for one in fields.children("Images")]
    fields.done()
    policy = _policy(call, name)
    digest = await push_list(call.node.images, name, images, policy, credentials)
    return json_response({"Digest": digest})


def _read(fields: Fields) -> Listed:
    from swarmlet.images.lists import Listed
    from swarmlet.images.manifest import Descriptor, Platform

    name, data = parse_reference(fields.text("Ref")), fields.blob("Raw")
    target = fields.child("Descriptor") or Fields({}, fields.at("Descriptor"))
    on = target.child("platform")
    platform = None
    if on is not None and on.has("os") and on.has("architecture"):
        platform = Platform(
            on.text("os"),
            on.text("architecture"),
            on.text("variant"),
            on.text("os.version"),
            on.texts("os.features"),
        )
    digest = parse_digest(target.text("digest"))
    return Listed(name, Descriptor(digest, len(data), target.text("mediaType"), platform), data)


ROUTES = (
    Route("GET", "/swarmlet/manifests/{name...}", read_manifest, Right.NODE),
    Route("POST", "/swarmlet/manifests/{name...}", push_manifests, Right.NODE),
)
