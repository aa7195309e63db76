"""The result of one build as a context of another: `target:` of bake, `service:` of Compose.

Pure. The client takes a result as a graph of BuildKit's operations, and hands that to the next
build without looking into it. Ours have one operation, which names the image in the store.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any

from swarmlet.build.bases import IMAGE
from swarmlet.build.errors import BuildError
from swarmlet.build.kit.protocol import gateway
from swarmlet.images.reference import Digest

INPUT = "input:"


def define(image: Digest) -> Any:
    """Return the graph that stands for an image: its source, and the end that points to it."""
    source = gateway["Op"](source={"identifier": f"{IMAGE}{image}"}).SerializeToString()
    digest = f"sha256:{hashlib.sha256(source).hexdigest()}"
    end = gateway["Op"](inputs=[{"digest": digest}]).SerializeToString()
    return gateway["Definition"](ops=[source, end], metadata={digest: gateway["OpMetadata"]()})


def with_inputs(options: Mapping[str, str], inputs: Mapping[str, Any]) -> dict[str, str]:
    """Return *options* with images in the place of the graphs that they name. Raises BuildError."""
    return {
        key: _image_of(inputs, value.removeprefix(INPUT))
        if key.startswith("context:") and value.startswith(INPUT)
        else value
        for key, value in options.items()
    }


def _image_of(inputs: Mapping[str, Any], name: str) -> str:
    ops = list(inputs[name].ops) if name in inputs else []
    link: str = gateway["Op"].FromString(ops[0]).source.identifier if len(ops) == 2 else ""
    if not link.startswith(IMAGE):
        raise BuildError(f"the context {name[:80]} is not an image that was built here")
    return link
