# Sourced by the scripts: installs what they need on a Debian machine, each thing once.
# Nothing here changes the machine's services: no package that starts a daemon is installed.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$root"

say() { printf '== %s\n' "$*" >&2; }
die() { printf '%s: %s\n' "${0##*/}" "$*" >&2; exit 1; }

# What our Debian package recommends: the programs that the daemon calls for some features.
packages_recommended=$(sed -n 's/^Recommends: //p' scripts/packaging/debian/control | tr -d ,)
# What the daemon, the lab and the tests call. curl is for the scripts. The distribution's Python runs
# ufw, firewalld and the first release.
packages_needed="$packages_recommended nftables iptables libnftables1 libseccomp2 conntrack iproute2 util-linux mount
  libnghttp2-14 procps busybox-static curl ca-certificates tzdata python3 python3-venv"
# What some tests hold us to besides: a registry, the tools that others make images with, other
# runtimes and an init for them, a compiler for a stand-in, a file system by FUSE, journald, a TPM with the
# libraries that systemd needs for it, SQLite, PostgreSQL, an ACME CA, a DNS server, Prometheus, a browser, git,
# OpenSSL and nghttp.
packages_of_tests="docker-registry skopeo umoci podman crun runc containerd tini gcc catatonit libc6-dev bindfs
  systemd swtpm tpm2-tools sqlite3 binutils xz-utils zstd pebble knot prometheus chromium postgresql git openssl
  nghttp2-client"

# packages NAME...: install those of these Debian packages that are missing.
packages() {
  local name missing=()
  command -v dpkg-query >/dev/null || { say "no dpkg here: install by hand: $*"; return; }
  for name in "$@"; do
    [ "$(dpkg-query -W -f='${db:Status-Status}' "$name" 2>/dev/null)" = installed ] || missing+=("$name")
  done
  [ ${#missing[@]} -gt 0 ] || return 0
  [ "$(id -u)" = 0 ] || { say "not root, so not installed: ${missing[*]}"; return 0; }
  say "apt-get install ${missing[*]}"
  export DEBIAN_FRONTEND=noninteractive
  quietly apt-get -q -o DPkg::Lock::Timeout=300 update || say "apt-get update failed: trying the old lists"
  quietly apt-get -q -o DPkg::Lock::Timeout=300 install -y --no-install-recommends "${missing[@]}" ||
    die "apt-get install ${missing[*]} failed: see above"
}

# quietly COMMAND...: show what it said only if it fails.
quietly() {
  local log; log=$(mktemp)
  if "$@" >"$log" 2>&1 </dev/null; then rm -f "$log"; return 0; fi
  cat "$log" >&2
  rm -f "$log"
  return 1
}

# peer_packages NAME...: like packages, for what we measure against: some of these start daemons
# when they are installed, which this machine did not ask for. They are neither started nor enabled.
peer_packages() {
  local policy=/usr/sbin/policy-rc.d ours= unit name new=()
  for name in "$@"; do
    [ "$(dpkg-query -W -f='${db:Status-Status}' "$name" 2>/dev/null)" = installed ] || new+=("$name")
  done
  [ ${#new[@]} -gt 0 ] || return 0
  if [ ! -e $policy ]; then
    printf '#!/bin/sh\nexit 101\n' > $policy
    chmod 755 $policy
    trap "rm -f $policy" EXIT
    ours=1
  fi
  packages "${new[@]}"
  [ -z "$ours" ] || { rm -f $policy; trap - EXIT; }
  [ -d /run/systemd/system ] || return 0
  for name in "${new[@]}"; do
    for unit in $(dpkg -L "$name" | sed -n 's|^.*/systemd/system/\([^/@]*\.\(service\|socket\)\)$|\1|p'); do
      systemctl -q disable "$unit" || true
    done
  done
}

# unpack PACKAGE PROGRAM TARGET: one file of a Debian package that would start a daemon if it were installed.
unpack() {
  local scratch failed=0; scratch=$(mktemp -d)
  say "unpacking ${2##*/} from Debian's $1"
  (cd "$scratch" && quietly apt-get -q download "$1" && dpkg -x "$1"_*.deb tree &&
    install -m 755 "tree/$2" "$3") || failed=1
  rm -rf "$scratch"
  return $failed
}

# docker_client: the stock docker client and no daemon, which would rewrite the machine's firewall. Debian 13
# has a package for it.
docker_client() {
  command -v docker >/dev/null || [ -x "$venv/bin/docker" ] && return
  if apt-cache show docker-cli >/dev/null 2>&1; then packages docker-cli; return; fi
  unpack docker.io usr/bin/docker "$venv/bin/docker" ||
    say "no docker client to be had: tests that need it are skipped"
}

# newer_docker_client: the tests type flags of Docker's client 28, and Debian 12 and 13 have older ones.
newer_docker_client() {
  local major; major=$(docker --version 2>/dev/null | grep -oE '[0-9]+' | head -1)
  [ "${major:-0}" -lt 28 ] || return 0
  from_forge build/docker docker-cli=28.3.1 && ln -sf "$PWD/build/docker/bin/docker" "$venv/bin/docker" ||
    { say "Docker's client 28 is not to be had: a few tests fail with an older one"; docker_client; }
}

# docker_plugins: Docker's Compose and buildx of Debian 13, into build/plugins. Their packages would bring
# Docker's daemon along on some machines, and Debian 12 has only the Compose of old.
docker_plugins() {
  [ ! -x build/plugins/docker-compose ] || return 0
  local scratch uri options; scratch=$(mktemp -d)
  uri=$(grep -rhE '^(URIs: |deb ).*/debian/? ?' /etc/apt/sources.list /etc/apt/sources.list.d/ 2>/dev/null |
    grep -oE '[a-z+]+://[^ ]*/debian' | head -1)
  say "unpacking Docker's Compose and buildx"
  mkdir -p "$scratch/lists/partial" "$scratch/cache/archives/partial" build/plugins
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${uri:-http://deb.debian.org/debian} trixie main" > "$scratch/list"
  options=(-o Dir::Etc::sourcelist="$scratch/list" -o Dir::Etc::sourceparts=/dev/null
    -o Dir::State::Lists="$scratch/lists" -o Dir::Cache="$scratch/cache")
  (cd "$scratch" && quietly apt-get -q "${options[@]}" update &&
    quietly apt-get -q "${options[@]}" download docker-compose docker-buildx &&
    dpkg -x docker-compose_*.deb tree && dpkg -x docker-buildx_*.deb tree) &&
    install -m 755 "$scratch"/tree/usr/libexec/docker/cli-plugins/docker-{buildx,compose} build/plugins/ ||
    say "no Compose and buildx to be had: their tests are skipped"
  rm -rf "$scratch"
}

# firewall_programs: ufw and firewalld, into build/firewalls. Installed, they would guard this machine from its next start.
firewall_programs() {
  [ ! -d build/firewalls ] || return 0
  packages dbus-daemon python3-dbus python3-gi python3-nftables
  local scratch file; scratch=$(mktemp -d)
  say "unpacking ufw and firewalld"
  (cd "$scratch" && quietly apt-get -q download ufw firewalld python3-firewall &&
    for file in *.deb; do dpkg -x "$file" tree || exit; done &&
    cp tree/usr/share/ufw/iptables/*.rules tree/usr/share/ufw/ufw.conf tree/etc/ufw/ &&
    { [ ! -d tree/lib ] || cp -a tree/lib tree/usr/; }) &&
    mv "$scratch/tree" build/firewalls || say "no firewalls to be had: their test is skipped"
  rm -rf "$scratch"
}

# ssh_programs: OpenSSH with the libraries that only its server needs, into build/ssh. Installed, it would listen on this machine.
ssh_programs() {
  [ ! -d build/ssh ] || return 0
  local scratch file libraries; scratch=$(mktemp -d)
  say "unpacking OpenSSH"
  libraries=$(apt-cache depends openssh-server libwrap0 |
    sed -nE 's/^ *Depends: (lib(wrap|nsl|wtmpdb)[0-9]+|openssh-common)$/\1/p' | sort -u)
  (cd "$scratch" && quietly apt-get -q download openssh-server openssh-client $libraries &&
    for file in *.deb; do dpkg -x "$file" tree || exit; done &&
    { [ ! -d tree/lib ] || cp -a tree/lib tree/usr/; }) &&
    mv "$scratch/tree" build/ssh || say "no OpenSSH to be had: its test is skipped"
  rm -rf "$scratch"
}

# sshfs_programs: a network file system and its server, into build/sshfs. Installed, sshfs would replace this machine's fuse.
sshfs_programs() {
  [ ! -x build/sshfs/sshfs ] || return 0
  packages $(apt-cache depends sshfs | sed -nE 's/^ *Depends: (lib.*)$/\1/p')
  mkdir -p build/sshfs
  unpack openssh-sftp-server usr/lib/openssh/sftp-server "$PWD/build/sshfs/sftp-server" &&
    unpack sshfs usr/bin/sshfs "$PWD/build/sshfs/sshfs" || say "no sshfs to be had: its test is skipped"
}

# nginx_program: a server whose reading of paths the ingress's guards are tested against, into build/nginx.
nginx_program() {
  [ ! -x build/nginx/nginx ] || return 0
  mkdir -p build/nginx
  unpack nginx usr/sbin/nginx "$PWD/build/nginx/nginx" || say "no nginx to be had: its test is skipped"
}

# sudo_program: sudo with its plugins, into build/sudo. Installed, it would be setuid root on this machine.
sudo_program() {
  [ ! -d build/sudo ] || return 0
  packages $(apt-cache depends sudo | sed -nE 's/^ *Depends: (lib.*)$/\1/p')
  local scratch; scratch=$(mktemp -d)
  say "unpacking sudo"
  (cd "$scratch" && quietly apt-get -q download sudo && dpkg -x sudo_*.deb tree && chmod -R ug-s tree) &&
    mv "$scratch/tree" build/sudo || say "no sudo to be had: its test is skipped"
  rm -rf "$scratch"
}

# clients_environment: what others wrote for Docker's API, for tests/clients; remade when its lists changed.
clients_environment() {
  local folder=tests/clients place=build/clients
  local lists=($folder/requirements.txt $folder/package.json $folder/programs.txt)
  cat "${lists[@]}" | cmp -s - $place/installed && return
  say "making $place"
  rm -rf $place
  # Not by --python: the clients are pinned, and need not run on a newer one.
  "$(default_python)" -m venv $place &&
    quietly $place/bin/python -m pip -q --disable-pip-version-check install -r "${lists[0]}" &&
    docker_collection $place && forge_programs $place "${lists[2]}" && cp "${lists[1]}" $place &&
    PATH=$PWD/$place/bin:$PATH quietly npm install --prefix $place --no-audit --no-fund --no-package-lock &&
    unpack prometheus usr/bin/prometheus "$PWD/$place/bin/prometheus" &&
    { unpack docker.io usr/bin/docker "$PWD/$place/bin/docker" || unpack docker-cli usr/bin/docker "$PWD/$place/bin/docker"; } &&
    unpack docker.io usr/sbin/dockerd "$PWD/$place/bin/dockerd" &&
    cat "${lists[@]}" > $place/installed ||
    { say "no clients to be had: tests/clients is skipped"; rm -rf $place; }
}

# dashboard_tools: Node.js 26, and what builds and checks the dashboard's pages; anew when their lock file changed.
dashboard_tools() {
  local web=swarmlet/addons/dashboard/web name
  if ! has_node; then
    from_forge build/node nodejs=26 || die "Node.js 26 is needed to check the dashboard: install it"
    for name in node npm; do ln -sf "$PWD/build/node/bin/$name" "$venv/bin/$name"; done
  fi
  ! cmp -s $web/package-lock.json $web/node_modules/installed || return 0
  say "npm ci in $web"
  quietly npm ci --prefix $web || die "npm ci failed: see above"
  cp $web/package-lock.json $web/node_modules/installed
}

# from_forge DIR PACKAGE...: install packages of conda-forge in DIR.
from_forge() {
  command -v micromamba >/dev/null || { say "micromamba is missing, which brings programs of conda-forge"; return 1; }
  quietly micromamba create -y -q -p "$PWD/$1" --override-channels -c conda-forge "${@:2}"
}

# forge_programs DIR FILE: the programs that FILE names, from conda-forge, with links in DIR/bin.
forge_programs() {
  from_forge "$1/forge" --file "$2" || return 1
  local name
  for name in docker-compose node npm traefik; do ln -sf "../forge/bin/$name" "$1/bin/$name"; done
}

# example_programs: Redis and Mosquitto, for the images of the manual's examples, into build/examples.
example_programs() {
  [ ! -x build/examples/bin/redis-server ] || return 0
  say "making build/examples"
  from_forge build/examples redis-server=8 mosquitto=2 || say "no Redis and Mosquitto: the manual's examples are skipped"
}

# backup_programs: the newest restic, and rclone to serve repositories, into build/backups.
backup_programs() {
  [ ! -x build/backups/bin/rclone ] || return 0
  say "making build/backups"
  from_forge build/backups restic rclone || say "no rclone to be had: the tests of remote repositories are skipped"
}

# kubelet_program: Kubernetes' kubelet, for tests/cri, into build/kubernetes. conda-forge has it for x86-64 only.
kubelet_program() {
  [ ! -x build/kubernetes/bin/kubelet ] || return 0
  say "making build/kubernetes"
  from_forge build/kubernetes kubernetes-node=1.34 || say "no kubelet to be had: its test is skipped"
}

# docker_collection DIR: Ansible's community.docker, which PyPI has only in a package with all collections.
docker_collection() {
  local scratch done=0; scratch=$(mktemp -d)
  quietly "$1/bin/python" -m pip -q --disable-pip-version-check download --no-deps -d "$scratch" ansible==15.1.0 &&
    "$1/bin/python" - "$1" "$scratch"/*.whl <<'END' || done=1
import sys, zipfile
with zipfile.ZipFile(sys.argv[2]) as wheel:
    wanted = "ansible_collections/community/docker/", "ansible_collections/community/library_inventory_"
    wheel.extractall(sys.argv[1], [name for name in wheel.namelist() if name.startswith(wanted)])
END
  rm -rf "$scratch"
  return $done
}

# lowest_environment: build/lowest, with the lowest versions that pyproject.toml allows, for a part of
# the tests; remade when that changed.
lowest_environment() {
  local stamp=build/lowest/installed wanted
  wanted=$("$venv/bin/python" -m scripts.lowest)
  [ "$(cat $stamp 2>/dev/null)" != "$wanted" ] || return 0
  say "making build/lowest"
  rm -rf build/lowest
  "$venv/bin/python" -m venv build/lowest
  quietly build/lowest/bin/python -m pip -q --disable-pip-version-check install $wanted -e . ||
    die "the lowest versions cannot be installed together: see above"
  printf '%s' "$wanted" > $stamp
}

# release_environment: build/release, with the libraries of the first release on the distribution's Python,
# where its users ran it.
release_environment() {
  [ ! -e build/release/installed ] || return 0
  say "making build/release"
  quietly /usr/bin/python3 -m venv --clear build/release &&
    quietly build/release/bin/python -m pip -q --disable-pip-version-check install \
      trio msgpack cryptography h11 click rich && touch build/release/installed ||
    say "no Python for the first release to be had: the test of an upgrade is skipped"
}

# package_parts: the Python and the libraries of a package, into build/package, from which tests pack theirs.
package_parts() {
  quietly scripts/package --quick --reuse --format=archive --output=build/package/dist ||
    say "no package could be built: its tests fail"
  rm -rf build/package/dist
}

# is_new_enough PYTHON
is_new_enough() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; }

# has_node: whether Node.js 26 is here.
has_node() {
  local major; major=$(PATH=$root/.venv/bin:$PATH node --version 2>/dev/null | grep -oE '[0-9]+' | head -1)
  [ "${major:-0}" -ge 26 ]
}

# has_python [PYTHON]: whether Python 3.15 is here.
has_python() {
  local python
  for python in "$@" python3 python3.15 "$root/.venv/bin/python" "$root/build/python/bin/python3"; do
    ! is_new_enough "$python" || return 0
  done
  return 1
}

# ask_for WHAT: end with one line, unless micromamba can fetch WHAT, which Debian does not have.
ask_for() {
  command -v micromamba >/dev/null ||
    die "install micromamba, or else $1, where $(id -un)'s PATH finds it, such as in /usr/local/bin"
}

# require_python: a script calls this first, so that it changes nothing on a machine where it cannot finish.
require_python() { has_python || ask_for "Python 3.15"; }

# default_python: one of this machine that will do, or else conda-forge's in build/python.
default_python() {
  local python
  for python in python3 python3.15 "$root/.venv/bin/python" "$root/build/python/bin/python3"; do
    ! is_new_enough "$python" || { echo "$python"; return; }
  done
  say "making build/python"
  from_forge build/python python=3.15 || true
  echo "$python"
}

# virtual_environment [PYTHON]: a venv with this package in it, remade when pyproject.toml changed.
# The default interpreter's is .venv; another one's is build/venv-NAME.
virtual_environment() {
  local python=${1:-$(default_python)} stamp
  is_new_enough "$python" || die "Python 3.15 or newer is needed: install it, or name it with --python"
  venv=$root/.venv
  [ $# = 0 ] || venv=$root/build/venv-${python##*/}
  stamp="$root $(cksum < pyproject.toml)"
  if ! is_new_enough "$venv/bin/python"; then
    say "making $venv"
    mkdir -p "$(dirname "$venv")"
    "$python" -m venv --clear "$venv" || die "$python makes no virtual environment: see above"
  fi
  if [ "$(cat "$venv/installed" 2>/dev/null)" != "$stamp" ]; then
    say "pip install -e .[dev]"
    "$venv/bin/python" -m pip -q --disable-pip-version-check install -e '.[dev]' >&2 ||
      die "pip install failed: see above"
    printf '%s' "$stamp" > "$venv/installed"
  fi
  # An editable install would keep the version of the commit at which it was made.
  "$venv/bin/python" -Bc 'import pathlib, setup; setup.stamp(pathlib.Path.cwd())'
  export PATH=$venv/bin:$PATH
}
