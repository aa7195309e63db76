"""Compose files: loading them, translating them to a stack, and exporting a stack as one."""
