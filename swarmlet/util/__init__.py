"""Small helpers that know nothing of containers or swarms, and that any package may import."""
