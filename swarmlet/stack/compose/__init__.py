"""Compose files: loading them, translating them to a stack, and exporting a stack as one. Pure.

1. environment.py finds the project's files and variables.
2. loader.py reads each file that is named, included or extended. For each, interpolation.py fills
   in variables, schema.py validates it, and normalize.py expands the short syntax. merging.py then
   makes one document of them.
3. translate.py makes the Stack: services.py, container.py and braces.py for each service,
   contents.py for what comes from other files, builds.py for the images, order.py for depends_on,
   binds.py for mounted files that are on no node, source.py for the files that a revision keeps.

export.py goes the other way.
"""
