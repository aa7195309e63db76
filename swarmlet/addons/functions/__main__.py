"""The gateway as a node's daemon starts it."""

from swarmlet.addons.functions.gateway import run
from swarmlet.addons.proxy.program import read_arguments
from swarmlet.model.proxies import FUNCTIONS

if __name__ == "__main__":
    host, settings, text = read_arguments(FUNCTIONS)
    run(host, settings, supervised_as=text)
