"""Kubernetes manifests: translating them to stacks, and exporting services as manifests."""
