"""Container logs: json-file logs, the journal and remote servers, written by the zygote."""
