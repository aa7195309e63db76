#!/bin/sh
# main.tf is made, found unchanged, changed and removed: see test_clients.py.
set -eux
forge=$1
cd "$HOME"
mkdir -p plan/context
cp "$(dirname "$0")/main.tf" plan
cd plan
printf 'FROM busybox\nARG A\nRUN echo $A > /a\nSTOPSIGNAL KILL\nCMD ["top"]\n' > context/Dockerfile
export TF_CLI_ARGS=-no-color TF_VAR_architecture="$(dpkg --print-architecture)"
t() { "$forge/bin/tofu" "$@"; }

docker swarm init --advertise-addr eth0
t init -plugin-dir "$forge/plugins"
t apply -auto-approve
[ "$(t output -raw said)" = done ]
[ "$(docker exec full cat /etc/mine/greeting)" = hello ]
docker service update --detach worded # sends back what it was shown
# All that it reads back is what it asked for; else it would replace that at each run.
t plan -detailed-exitcode
t apply -auto-approve -var word=two
[ "$(docker exec full sh -c 'echo $A')" = two ]
t plan -detailed-exitcode -var word=two
t destroy -auto-approve
[ -z "$(docker service ls -q)$(docker volume ls -q)" ]
