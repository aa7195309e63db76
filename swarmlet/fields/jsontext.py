"""From the text of a document to its values. Apart from reader.py, since `json` takes time."""

from __future__ import annotations

import json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def parse_json(data: bytes | str, **options: Any) -> Any:
    """As json.loads, but it raises ValueError for all that it cannot read."""
    try:
        return json.loads(data, **options)
    except RecursionError:
        raise ValueError("it is nested too deep") from None
