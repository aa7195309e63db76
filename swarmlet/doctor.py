"""Where the first release had swarmlet.setup.doctor, for programs that import it from here."""

from swarmlet.setup.doctor import Finding, Status, examine, exit_code, needed, summary

__all__ = ["Finding", "Status", "examine", "exit_code", "needed", "summary"]
