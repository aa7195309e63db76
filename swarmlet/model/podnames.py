"""What tasks that were pods of Kubernetes need to find each other by its names."""

#: A container's label: what follows its host name in /etc/hosts, and so in `hostname -f`.
DOMAIN = "swarmlet.domain"


def tasks_name(service: str, *, with_unready: bool = False) -> str:
    """What an alias of *service* stands for if it is to give the addresses of its tasks."""
    return f"all.tasks.{service}" if with_unready else f"tasks.{service}"
