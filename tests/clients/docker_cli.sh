#!/bin/sh
# What people type at docker's command line, whatever its version: see test_clients.py.
set -eux
docker=$1
cd "$HOME"
d() { "$docker" "$@"; }
# Between the look and the change of one command the swarm may have noted how an update goes.
again() { until "$docker" "$@" 2>said; do cat said; grep -q 'out of sequence' said || exit 1; done; }
is() { [ "$1" = "$2" ] || { echo "$1 is not $2"; exit 1; }; }

d version
d info >/dev/null
is "$(d run --rm busybox echo hello)" hello
is "$(echo typed | d run --rm -i busybox cat)" typed
d run --rm busybox sh -c 'exit 3' || is $? 3
d network create yard
d volume create data
d run -d --name web --network yard -p 8080:80 -v data:/data --restart unless-stopped busybox httpd -f -h /etc
d exec web sh -c 'echo kept > /data/file'
is "$(d exec -e A=b -w /tmp web sh -c 'echo $A; pwd' | tr '\n' ' ')" 'b /tmp '
until d exec web wget -q -O /dev/null http://127.0.0.1/hostname; do sleep 0.1; done
is "$(d run --rm --network yard busybox wget -q -O - http://web/hostname)" "$(d ps -q)"
d logs --tail 5 web
d top web
d stats --no-stream web
is "$(d port web 80)" 0.0.0.0:8080
d cp web:/data/file copied
is "$(cat copied)" kept
d cp copied web:/tmp/
d diff web | grep -q '/tmp/copied'
d commit web web:1
d tag web:1 web:2
d tag web:1 me/app:1
is "$(d inspect -f '{{.Os}}' me/app:1)" linux  # the client first asks for a container of that name
d rmi me/app:1
d save web:1 web:2 | d load
d history web:1
d images --filter reference='web:*' -q | grep -q .
printf 'FROM busybox\nRUN echo built > /file\nCMD cat /file\n' | DOCKER_BUILDKIT=0 "$docker" build -t built -
is "$(d run --rm built)" built
d update --memory 64m --memory-swap 64m web
d pause web
d unpause web
d restart -t 0 web
d rename web site
d stop -t 0 /site  # as `inspect` prints its name
d network rm yard  # only a stopped container is on it, which then joins the new one
d network create yard
d wait site
d start site
d kill site
d inspect -f '{{.State.Status}} {{json .HostConfig.PortBindings}}' site
d events --since 10m --until "$(date +%s)" --filter container=site >/dev/null
is "$(d system df --format '{{.Type}} {{.TotalCount}} {{.Active}}' | grep Volumes)" 'Local Volumes 1 1'
d system df -v | grep -q '^data '
d rm -v site
d rmi web:1 web:2 built
d network rm yard
d volume rm data
d system df
d system prune -f

d swarm init --advertise-addr eth0
printf s3cret | d secret create token -
d network create -d overlay shop
d service create --name web --no-resolve-image --network shop --secret token --replicas 2 --publish 8080:80 busybox httpd -f -h /run/secrets
d service ls
d service ps web
again service update --detach --no-resolve-image --env-add A=b --update-delay 0s web
again service scale --detach web=1
if d service create --help | grep -q -e --memory-swap; then
  d service create -d --name swap --no-resolve-image --replicas 0 --limit-memory 64m --memory-swap 32m --memory-swappiness 9 busybox
  is "$(d service inspect -f '{{.Spec.TaskTemplate.Resources.SwapBytes}}' swap)" 33554432
fi
d service logs web
d service inspect --pretty web
d node ls
again node update --label-add a=b "$(hostname)"
printf 'version: "3.7"\nservices:\n  box:\n    image: busybox\n    command: sleep 1000\n    stop_grace_period: 0s\n' > stack.yml
d stack deploy --resolve-image never -c stack.yml st
d stack ps st
d stack services st
d stack rm st
d service rm web
d swarm leave --force
