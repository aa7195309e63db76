"""The volumes of this host: their store, their mounts, their first content and their backups."""
