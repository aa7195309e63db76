"""The ingress as a node's daemon starts it."""

from swarmlet.addons.ingress.proxy import run
from swarmlet.addons.proxy.program import read_arguments
from swarmlet.model.proxies import INGRESS

if __name__ == "__main__":
    host, settings, text = read_arguments(INGRESS)
    run(host, settings, supervised_as=text)
