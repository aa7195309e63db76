"""dataclasses.dataclass, for values that are made with every command.

Pure. Frozen classes are frozen for the type checker, which knows no difference between the two. At
run time their fields can be set: the check takes four times as long as making the value does.
"""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Any

__all__ = ["dataclass"]

if TYPE_CHECKING:
    from dataclasses import dataclass
else:

    def dataclass(*, frozen: bool = False, **others: Any) -> Any:
        return dataclasses.dataclass(unsafe_hash=frozen, **others)
