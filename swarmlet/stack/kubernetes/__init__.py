"""Kubernetes manifests: translating them to stacks, and exporting services as manifests. Pure.

objects.py     reads the objects
fields.py      says for each field of the API whether it is honored, has no effect or is refused
manifests.py   makes one Stack of each namespace, with a service for each workload
jobs.py        the counts, retries and schedules of Jobs and CronJobs
pods.py        a pod as a task template, with probes.py, quantities.py and volumes.py
placement.py   where a pod may run, with nodeaffinity.py
configmaps.py  ConfigMaps and Secrets
services.py    the names and ports that Services give, and ingresses.py the routes of Ingresses
partial.py     keeps what came from manifests that are not applied this time
export.py      goes the other way
"""
