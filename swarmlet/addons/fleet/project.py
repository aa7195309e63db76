"""The files of a Compose project as they travel to sites, where each fills in its own variables."""

from __future__ import annotations

import base64
import errno
import json
import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, field

from swarmlet.fields.errors import SpecError
from swarmlet.stack.compose.environment import PROJECT_NAME, NoFile, Sources
from swarmlet.stack.compose.loader import load
from swarmlet.stack.compose.translate import Stack, write_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.serialization import dump_stack, load_stack
from swarmlet.util.records import dataclass

#: The variable that has the name of the site.
SITE_NAME = "SWARMLET_SITE"
#: Shorter values of a site's variables are not hidden in errors: they would match everywhere.
HIDDEN_FROM = 4


class Unusable(Exception):
    """What is wrong with the files. The text has no value of the site's variables."""


@dataclass(frozen=True, kw_only=True)
class Project:
    stack: str
    directory: str
    paths: Sequence[str] = ()
    env_files: Sequence[str] = ()
    profiles: Sequence[str] = ()
    #: The variables of the command's environment that the files name.
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    #: By path, with a character for each byte.
    files: Mapping[str, str] = field(default_factory=dict, repr=False)

    def pack(self) -> str:
        return base64.b64encode(zlib.compress(json.dumps(asdict(self)).encode(), 9)).decode()

    @classmethod
    def unpack(cls, text: str) -> Project:
        fields = json.loads(zlib.decompress(base64.b64decode(text)))
        return cls(**{name: fields[name] for name in fields.keys() & cls.__annotations__.keys()})

    def read(self, path: str) -> bytes:
        if path not in self.files:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        return self.files[path].encode("latin-1")

    def translate(
        self, site: str, variables: Mapping[str, str], read: Callable[[str], bytes] | None = None
    ) -> tuple[Stack, list[str]]:
        """Return the stack of *site*, without its builds, and remarks. Raises Unusable."""

        def hidden(text: str) -> str:
            for value in sorted(variables.values(), key=len, reverse=True):
                text = text.replace(value, "***") if len(value) >= HIDDEN_FROM else text
            return text

        values = {**self.variables, **variables, PROJECT_NAME: self.stack, SITE_NAME: site}
        sources = Sources(read or self.read, values, self.directory, True, self.env_files)
        findings = Findings()
        try:
            stack = write_stack(
                self.stack, load(self.paths, sources, findings, self.profiles), findings
            )
        except Unreadable as exc:
            findings.add(exc.finding)
        except (NoFile, SpecError) as exc:
            raise Unusable(hidden(str(exc))) from None
        if findings.refusals:
            raise Unusable(hidden("\n".join(map(str, findings.refusals))))
        if local := sorted(stack.relative_paths) or stack.bound:
            advice = "use a config or a volume, or an absolute path that the sites have"
            raise Unusable(
                hidden(f"{local[0]}: a relative bind mount cannot go to sites; {advice}")
            )
        return load_stack(dump_stack(stack)), [hidden(str(one)) for one in findings.remarks]
