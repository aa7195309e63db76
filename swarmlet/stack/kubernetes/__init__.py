"""Kubernetes manifests: translating them to stacks, and exporting services as manifests. Pure.

objects.py     reads the objects, and reports the fields that are ignored
manifests.py   makes one Stack of each namespace, with a service for each workload
pods.py        a pod as a task template, with probes.py, nodeaffinity.py and volumes.py
configmaps.py  ConfigMaps and Secrets
services.py    the names and ports that Services give, and ingresses.py the routes of Ingresses
partial.py     keeps what came from manifests that are not applied this time
export.py      goes the other way
"""
