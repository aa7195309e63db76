#!/bin/sh
# BuildKit by `POST /build?version=2`, as Docker's client 20.10 and Tilt ask: see test_clients.py.
set -eux
docker=$1
export DOCKER_BUILDKIT=1
mkdir "$HOME/shop" && cd "$HOME/shop"
d() { timeout -s KILL 60 "$docker" "$@"; }
is() { [ "$1" = "$2" ] || { echo "$1 is not $2"; exit 1; }; }
fails() { text=$1; shift; if d build "$@" 2>../said; then exit 1; fi; grep -- "$text" ../said; }

echo kept > file && echo s3cret > token && echo token > .dockerignore
cat > Dockerfile <<'END'
FROM busybox AS tools
ARG WORD
COPY . /here
RUN --mount=type=secret,id=token cat /run/secrets/token; echo $WORD $(ls /here) > /said
FROM scratch
COPY --from=tools /here/file /
END
d build --progress plain --secret id=token,src=token --build-arg WORD=hi --target tools \
  -t one -t two:2 --iidfile ../id . 2>../said
grep '^#.* s3cret$' ../said
is "$(d run --rm two:2 cat /said)" 'hi Dockerfile file'
is "$(cat ../id)" "$(d image inspect -f '{{.Id}}' one)"
id=$(d build -q -t small .)
is "$id" "$(d image inspect -f '{{.Id}}' small)"
is "$(tar cz Dockerfile file | d build -q -)" "$id"
d build -q -o ../files .
cmp file ../files/file
is "$(d build -o - . | tar xO file)" kept

printf 'FROM busybox\nRUN exit 3\n' | fails 'non-zero code: 3' -
fails 'the Dockerfile nope is not there' -f nope .
fails 'output type gcr is not supported' -o type=gcr .

# Ctrl-C is a request of its own; a client that is killed only hangs up.
printf 'FROM busybox\nRUN sleep 4321\n' > Slow
for signal in INT KILL; do
  env --default-signal "$docker" build -f Slow . &
  until pgrep -xf 'sleep 4321'; do sleep 0.1; done
  kill -s $signal $!
  if wait $!; then exit 1; fi
  while pgrep -xf 'sleep 4321'; do sleep 0.1; done
done
