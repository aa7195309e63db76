#!/bin/sh
# The newest buildx, alone and below Compose: see test_clients.py.
set -eux
programs=$1
cd "$HOME"
mkdir -p .docker/cli-plugins shop
ln -s "$programs/docker-compose" .docker/cli-plugins/
# conda-forge's build does not know its version, and Compose asks for it.
cat > .docker/cli-plugins/docker-buildx <<END
#!/bin/sh
[ "\$1" != docker-cli-plugin-metadata ] || exec echo '{"SchemaVersion":"0.1.0","Vendor":"Docker","Version":"v0.34.1"}'
exec "$programs/docker-buildx" "\$@"
END
chmod +x .docker/cli-plugins/docker-buildx
d() { "$programs/docker" "$@"; }
is() { [ "$1" = "$2" ] || { echo "$1 is not $2"; exit 1; }; }
raw() { d buildx imagetools inspect --raw "localhost:5000/$1"; }

swarmlet login localhost:5000 # imagetools asks the registry itself
cd shop
printf 'FROM busybox\nRUN (hostname; grep -c box /etc/hosts) > /said\n' > Dockerfile
printf 'FROM busybox\nCOPY Dockerfile /\n' > Copy
d build --push --load -t localhost:5000/shop:1 --annotation a=b --metadata-file ../told \
  --add-host box:host-gateway --build-arg BUILDKIT_SANDBOX_HOSTNAME=maker .
is "$(d run --rm localhost:5000/shop:1 cat /said | tr '\n' ' ')" 'maker 1 '
raw shop:1 | grep '"annotations":{"a":"b"}'
grep "\"containerimage.digest\": \"sha256:$(raw shop:1 | sha256sum | cut -d' ' -f1)" ../told
d build -f Copy --push -t localhost:5000/shop:2 --platform linux/amd64,linux/arm64 --annotation index:c=d .
raw shop:2 | grep arm64 | grep '"annotations":{"c":"d"}'
began=$(date +%s.%N)
d build -f Copy -t single .
told=$(d events --since "$began" --until "$(date +%s.%N)" --filter type=image --format '{{.Action}}')
is "$(echo $told)" 'create tag'
if d build -f Copy --push -t localhost:1/shop . 2>../said; then exit 1; fi
grep 'failed to push localhost:1/shop' ../said
if timeout -s KILL 60 "$programs/docker" build -o type=gcr . 2>../said; then exit 1; fi
grep 'output type gcr is not supported' ../said

d build -f Copy -o type=local,dest=../files -o type=tar,dest=../files.tar -o type=oci,tar=false,dest=../layout .
cmp Dockerfile ../files/Dockerfile
tar xOf ../files.tar Dockerfile | cmp Dockerfile -
echo 'FROM made' | d build -t again --build-context "made=oci-layout://$HOME/layout" -
d run --rm again cat /Dockerfile | cmp Dockerfile -

cat > compose.yml <<END
services:
  web: {image: "localhost:5000/web", command: top, build: {dockerfile: Copy}, stop_grace_period: 0s}
END
d compose build --push
raw web | grep layers
d compose up -d --build
first=$(d ps -q)
d compose up -d
is "$(d ps -q)" "$first"
d compose down
