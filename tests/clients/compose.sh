#!/bin/sh
# Compose's commands on a project, whatever its version: see tests/engine/test_compose.py.
# With a second word also those that are seldom used.
set -eux
program=$1 long=${2:-}
mkdir "$HOME/yard" && cd "$HOME/yard"
c() { "$program" "$@"; }
is() { [ "$1" = "$2" ] || { echo "$1 is not $2"; exit 1; }; }
ends() { wanted=$1 code=0; shift; "$@" || code=$?; is $code "$wanted"; }
# Docker's client starts sooner than Compose.
states() { echo $(docker ps -a --format '{{.Names}}:{{.State}}' | sed 's/^yard-//' | sort); }
started() { docker inspect -f '{{.Id}} {{.State.StartedAt}}' "yard-$1-1"; }

printf 'FROM busybox\nLABEL made=here\n' > Dockerfile
echo hush > token
cat > compose.yml <<'END'
services:
  init: {build: ., command: "sh -c 'echo ready > /data/ready'", volumes: ["data:/data"]}
  db: {image: busybox, command: sleep 1000, stop_signal: KILL, environment: {WORD: "${WORD:-one}"}}
  app:
    image: busybox
    command: sh -ec 'cat /data/ready /run/secrets/token /motto; exec sleep 1000'
    stop_signal: KILL
    ports: ["80", "127.0.0.1::53/udp"]
    volumes: ["data:/data"]
    secrets: [token]
    configs: [motto]
    depends_on:
      init: {condition: service_completed_successfully}
      db: {condition: service_started, restart: true}
  tool: {image: busybox, command: "sh -c 'exit 7'", profiles: [tools]}
volumes: {data: }
secrets: {token: {file: token}}
configs: {motto: {content: "onward\n"}}
END

c up -d
is "$(states)" 'app-1:running db-1:running init-1:exited'
until c logs --no-log-prefix app >said && grep -q onward said; do sleep 0.1; done
is "$(echo $(grep -oE '[a-z]+$' said))" 'ready hush onward'
is "$(c ps -a --status exited --format '{{.Service}} {{.ExitCode}}')" 'init 0'
c top db | grep 'sleep 1000'
is "$(c port --protocol udp app 53)" "$(docker port yard-app-1 53/udp)"
c images | grep 'yard-init-1  *yard-init  *latest'
c cp app:/data/ready copied
is "$(cat copied)" ready
ends 3 c exec -T -u 7 -w /tmp -e A=b db sh -c '[ "$(id -u) $PWD $A $(cat)" = "7 /tmp b hush" ] && exit 3' <token

"$program" events --json >events &
listener=$!
until grep -qs '"action":"exec_die".*"service":"db"' events; do docker exec yard-db-1 true; sleep 0.1; done
c pause db
is "$(states)" 'app-1:running db-1:paused init-1:exited'
c unpause db
before=$(started app)
c restart db # and what depends on it
[ "$(started app)" != "$before" ]
until grep -q '"action":"restart".*"service":"app"' events; do sleep 0.1; done
kill -KILL $listener

c scale --no-deps app=2
is "$(states)" 'app-1:running app-2:running db-1:running init-1:exited'
# Only what has changed is made again.
before=$(started app)
WORD=two c up -d db
is "$(docker exec yard-db-1 sh -c 'echo $WORD')" two
[ "$(started app | cut -c-64)" = "$(echo "$before" | cut -c-64)" ]

ends 7 c --profile tools up --exit-code-from tool tool
# It waits only for what still runs when it looks, and does not say when it has looked.
for seconds in 0.5 2 8 32; do
  "$program" wait db >said 2>&1 &
  sleep $seconds
  docker kill yard-db-1
  code=0 && wait $! || code=$?
  docker start yard-db-1
  grep -q 'no containers' said || break
done
is $code 137

if [ -n "$long" ]; then
  c ls | grep '^yard .*running'
  c stats --no-stream db | grep yard-db-1
  c stop app
  c kill db
  c rm -f app
  is "$(states)" 'db-1:exited init-1:exited tool-1:exited'
  c create app
  c start app
  is "$(states)" 'app-1:running db-1:running init-1:exited tool-1:exited'
  script -qec "$program exec db tty" /dev/null | grep /dev/pts/
  script -qec "$program run --rm db tty" /dev/null | grep /dev/pts/
  is "$(c run --rm -T --no-deps --service-ports app cat <token)" hush
  ends 7 c run --rm -T tool
  c run -d --name single -v "$PWD:/here:ro" -p 8081:80 db httpd -f -h /here
  until [ "$(curl -s http://127.0.0.1:8081/token)" = hush ]; do sleep 0.1; done
  docker rm -f single
  before=$(started db)
  c --dry-run up -d --force-recreate db
  is "$(started db)" "$before"
  c up -d --force-recreate --renew-anon-volumes --always-recreate-deps --scale app=3 app
  [ "$(started db)" != "$before" ]
  is "$(c exec -T --index 3 app hostname)" "$(docker ps -qf name=yard-app-3)"
  c cp token app:/
  docker exec yard-app-2 cat /token

  # Through the node's registry; what the file no longer has goes as an orphan.
  echo 'services: {db: {image: "localhost:5000/db", build: ., command: top, stop_signal: KILL}}' > other.yml
  c -f other.yml build
  c -f other.yml push
  docker rmi localhost:5000/db
  c -f other.yml pull
  c -f other.yml up -d --no-build --pull always --remove-orphans
  is "$(states)" 'db-1:running'
  c -f other.yml down --rmi all
  is "$(docker images -q localhost:5000/db)" ''

  if c --help | grep -q '^ *volumes '; then # the newer one
    cat > hooks.yml <<'END'
services:
  db:
    post_start: [{command: touch /data/began}]
    pre_stop: [{command: touch /data/ended}]
    volumes: ["data:/data"]
END
    c -f compose.yml -f hooks.yml up -d db
    is "$(c volumes -q)" yard_data
    c export db | tar t | grep bin/busybox
    c commit db kept
    docker rmi kept
    c -f compose.yml -f hooks.yml stop db
    is "$(echo $(docker run --rm -v yard_data:/data busybox ls /data))" 'began ended ready'
  fi
  c up -d
fi

c --profile tools down -v --rmi local
is "$(states)$(docker volume ls -q)$(docker images -q yard-init)$(docker network ls -qf name=yard)" ''
