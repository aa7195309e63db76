#!/bin/sh
# Each way in which clients use a connection, through ssh: see test_ssh.py.
set -eux
far=$1 clients=$2
cd "$HOME"
is() { [ "$1" = "$2" ] || { echo "$1 is not $2"; exit 1; }; }

# Who gets in, and by which program there.
docker -H "ssh://root@$far" volume create data
is "$(docker -H "ssh://alice@$far:22/run/swarmlet/swarmlet.sock" volume ls -q)" data
is "$(docker -H "ssh://carol@$far/run/swarmlet/swarmlet.sock" volume ls -q)" data
if docker -H "ssh://bob@$far" volume ls 2>said; then exit 1; fi
grep 'group' said
if docker -H "ssh://alice@$far/run/none.sock" volume ls 2>said; then exit 1; fi
grep 'stderr=.*/run/none.sock' said

# The end of the input arrives while the output goes on, and no key lets go of the connection.
{ printf '\020\021'; head -c 3000000 /dev/urandom; } > sent
for docker in docker "$clients/bin/docker" "$clients/forge/bin/docker"; do
  "$docker" run --rm -i busybox sh -c 'cat; echo end >&2; exit 3' <sent >back 2>said || echo $? >>said
  cmp sent back
  is "$(echo $(cat said))" 'end 3'
done

docker context create far --docker "host=$DOCKER_HOST"
docker context use far
unset DOCKER_HOST
docker run -d --name box --stop-signal KILL busybox sh -c 'echo up; exec sleep 1000'
script -qec 'docker exec -it box tty' /dev/null | grep /dev/pts/
docker cp sent box:/
docker cp box:/sent - | tar xO | cmp sent -
docker save busybox | docker load
mkfifo heard
for waiting in 'logs -f box' 'events --since 1'; do
  docker $waiting >heard &
  { read -r line; kill -KILL $!; } <heard
  wait # while it holds the pipe, the next reader would get its end in place of a line
  [ -n "$line" ]
done

mkdir shop && cd shop
printf 'FROM busybox\nCOPY Dockerfile /\n' > Dockerfile
docker buildx build -t built .
echo 'services: {job: {image: built, command: cat /Dockerfile}}' > compose.yml
docker compose up # which ends with its container, however soon that is
docker logs shop-job-1 | cmp Dockerfile -
docker compose down
docker rm -f box
docker volume rm data
docker context rm -f far
