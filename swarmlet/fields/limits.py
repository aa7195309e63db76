"""Limits that packages share which may not import each other."""

#: Layers under a container, and so of an image that is made here. overlayfs takes 500
#: (OVL_MAX_STACK), but this is where Docker stops and images stay below.
ROOT_LAYERS_MAX = 128
