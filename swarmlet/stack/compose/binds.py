"""Makes configs of the files that services bind by relative paths. Pure but for *sources*.

The files of a repository, of a fleet's project or of an upload are on no node. As configs they
reach every node, a change of them updates the service, and a rollback brings the old ones back.
"""

from __future__ import annotations

import hashlib
import posixpath
from typing import Any

from swarmlet.stack.compose.container import encode
from swarmlet.stack.compose.loader import Project
from swarmlet.stack.document import Spot
from swarmlet.stack.labels import BOUND_PATH, dns_label, labelled

Document = dict[str, Any]
#: Of one stack. Each file is a mount of its own, and a container takes about 200 of those.
FILES_MAX, BYTES_MAX = 100, 1000 << 10
TOO_MUCH = (
    f"a stack can mount up to {FILES_MAX} of its files, with {BYTES_MAX >> 10:,} KiB together; "
    "put the others into the image"
)
#: A config cannot be empty, but a template can yield nothing.
EMPTY = {"Data": encode(b'{{""}}'), "Templating": {"Name": "golang"}}


class Binds:
    """Collects the *configs* of one stack."""

    def __init__(self, stack: str, project: Project) -> None:
        self._stack = stack
        self._project = project
        self._bytes = 0
        self.configs: dict[str, Document] = {}

    def replace(self, service: Spot, container: Document) -> None:
        """Change the ContainerSpec *container* of the *service* in place."""
        if (list_files := self._project.sources.list_files) is None:
            return
        mounts, configs = container.pop("Mounts", []), container.pop("Configs", [])
        places = {posixpath.join("/", one["File"]["Name"]) for one in configs}
        places |= {posixpath.normpath(mount["Target"]) for mount in mounts}
        for spot, mount in zip(service.at("volumes").each(), list(mounts), strict=False):
            if mount["Type"] != "bind" or mount.get("Source") not in self._project.mounted:
                continue
            source, target = mount["Source"], posixpath.normpath(mount["Target"])
            mounts.remove(mount)
            if not mount.get("ReadOnly"):
                spot.refuse(
                    f"{self._shown(source)} is on no node, so it can only be mounted read-only; "
                    "add `:ro`, or use a volume for what the service writes"
                )
                continue
            path = source
            try:
                files = list_files(source)
                if "" not in files:  # as a bind does, it hides what the image has there
                    mounts.append(directory_mount(target))
                covered = tuple(f"{one}/" for one in places if one.startswith(f"{target}/"))
                for name, is_executable in sorted(files.items()):
                    path, place = (posixpath.normpath(f"{one}/{name}") for one in (source, target))
                    if not f"{place}/".startswith(covered):
                        if is_executable:
                            self._project.sources.inputs.executable.add(path)
                        mode = 0o555 if is_executable else 0o444
                        file = {"Name": place, "UID": "0", "GID": "0", "Mode": mode}
                        configs.append({"File": file, "ConfigName": self._add(path)})
            except OSError as exc:
                spot.refuse(f"{self._shown(path)}: {exc.strerror}")
        container |= {key: one for key, one in (("Mounts", mounts), ("Configs", configs)) if one}

    def _shown(self, path: str) -> str:
        relative = posixpath.relpath(path, self._project.folder)
        return relative if relative.partition("/")[0] in (".", "..") else f"./{relative}"

    def _add(self, path: str) -> str:
        """Return the name of the file's config, which is the same in any checkout."""
        shown = self._shown(path)
        digest = hashlib.sha256(f"{self._stack}/{shown}".encode(errors="replace")).hexdigest()
        name = f"{self._stack[:25]}_{dns_label(posixpath.basename(path), 20)}-{digest[:10]}"
        if name not in self.configs:
            data = self._project.sources.content(path)
            self._bytes += len(data)
            if len(self.configs) >= FILES_MAX or self._bytes > BYTES_MAX:
                raise OSError(0, TOO_MUCH)
            labels = labelled(self._stack, {BOUND_PATH: shown})
            content = {"Data": encode(data)} if data else EMPTY
            self.configs[name] = {"Name": name, "Labels": labels, **content}
        return name


def directory_mount(target: str) -> Document:
    options = {"SizeBytes": 64 << 10, "Mode": 0o555}
    return {"Type": "tmpfs", "Target": target, "TmpfsOptions": options}
