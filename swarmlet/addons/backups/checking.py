"""Finds damage in a repository, and repairs it so far that the next backup is whole.

Restic never stores a chunk again that its index lists, so a lost or changed pack would spoil all
later backups too. A repair takes such packs out of the index. Older backups lack their data until a
run happens to store the same chunks again; they are called damaged, and are not removed.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from swarmlet.addons.backups.catalog import Snapshot
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.util.records import dataclass

_LOST = re.compile(r"pack ([0-9a-f]{64}): (?:does not exist|unexpected file size)")
_CHANGED = re.compile(r"(?:does not match, want|pack) ([0-9a-f]{64})(?:, got| contains \d+ err)")
_TREE = re.compile(r"error for tree ([0-9a-f]{8})")
_SNAPSHOT = re.compile(r"<snapshot/([0-9a-f]+)>\)?: invalid data")
_UNREAD = re.compile(r"pack ([0-9a-f]{64}) failed to download")


@dataclass(frozen=True, slots=True, kw_only=True)
class Damage:
    lost: frozenset[str] = frozenset()  # packs that are missing or cut short
    changed: frozenset[str] = frozenset()  # packs with other contents
    trees: frozenset[str] = frozenset()  # the beginnings of the IDs of those that lack data
    has_bad_index: bool = False
    other: str = ""  # what no repair of ours helps against

    @classmethod
    def read(cls, said: str) -> Damage:
        """From the complaints of `restic check`, which has no other format for them before 0.18."""
        lost = frozenset(_LOST.findall(said))
        found = cls(
            lost=lost,
            changed=frozenset(_CHANGED.findall(said)) - lost,
            trees=frozenset(_TREE.findall(said)),
            has_bad_index="error loading index" in said,
        )
        if snapshot := _SNAPSHOT.search(said):
            return replace(found, other=f"its file snapshots/{snapshot[1]}… is broken; delete it")
        if unread := set(_UNREAD.findall(said)) - lost:
            return replace(found, other=f"its file {pack_path(min(unread))} cannot be read")
        return replace(found, other=" ".join(said.split())[:300]) if found == cls() else found

    @property
    def packs(self) -> frozenset[str]:
        return self.lost | self.changed


def pack_path(pack: str) -> str:
    return f"data/{pack[:2]}/{pack}"


def examine(
    restic: Restic, share: str = "", changed: Collection[str] = (), *, lock: bool = False
) -> Damage:
    """Check the structure, and read *share*, such as 3/16. The packs *changed* are known to be."""
    found = Damage.read(said) if (said := restic.check(share, lock=lock)) else Damage()
    if changed:
        found = replace(found, changed=found.changed | restic.packs().intersection(changed))
    return found


def repair(restic: Restic, damage: Damage) -> None:
    if damage.changed:
        restic.remove_packs(sorted(damage.changed))
    restic.rebuild_index()


def affected(restic: Restic, damage: Damage, snapshots: Collection[Snapshot]) -> set[str]:
    """Return the IDs of those *snapshots* that lack data; all, if that cannot be found out."""
    found = {one.id for one in snapshots if one.tree[:8] in damage.trees}
    if not damage.has_bad_index:
        with suppress(BackupError):
            return found | (restic.users_of(sorted(damage.packs)) if damage.packs else set())
    return {one.id for one in snapshots}
