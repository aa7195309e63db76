#!/bin/sh
# The distribution's skopeo, which may ask for a very old version of the API: see test_clients.py.
set -eux
cd "$HOME"
skopeo copy --src-daemon-host "$DOCKER_HOST" docker-daemon:busybox:latest oci:layout:1
skopeo copy --dest-daemon-host "$DOCKER_HOST" oci:layout:1 docker-daemon:copied:1
docker run --rm copied:1 true
