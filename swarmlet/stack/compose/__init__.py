"""Compose files: loading them, translating them to a stack, and exporting a stack as one. Pure.

1. loader.py reads each file that is named, included or extended, and merges them. For each,
   interpolation.py fills in variables, schema.py validates it, and normalize.py expands the
   short syntax.
2. translate.py makes the Stack, with services.py and container.py for each service.

export.py goes the other way.
"""
