"""The files of a container as seen from outside: `cp`, `export`, `diff` and `commit`."""
