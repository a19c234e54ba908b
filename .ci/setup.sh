# The paths and tools of `run` and `long`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1 DEBIAN_FRONTEND=noninteractive
# A fresh clone is built only once.
[ -z "${CI:-}" ] || export CARGO_INCREMENTAL=0

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
server=$target/debug/fulmar
venv=$target/ci-venv
PATH=$target/ci-node/bin:$PATH:$target/ci-conda/bin
export NEWER_REDIS=$target/ci-redis/bin/redis-server VALKEY=$target/ci-valkey/bin/valkey-server

step() {
    printf '\n== %s (at %d s)\n' "$*" "$SECONDS"
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

# Takes Debian packages. One that is written as PROGRAM:PACKAGE is not needed if that program is there.
apt_install() {
    local missing=() wanted
    for wanted; do
        command -v "${wanted%:*}" >/dev/null || dpkg -s "${wanted#*:}" >/dev/null 2>&1 || missing+=("${wanted#*:}")
    done
    if [ "${#missing[@]}" -gt 0 ]; then
        echo "installing ${missing[*]}"
        as_root apt-get update -qq
        # The packaged services would take ports and cores; RUNLEVEL=1 keeps them from starting.
        as_root env RUNLEVEL=1 apt-get install -y -qq --no-install-recommends "${missing[@]}"
    fi
}

pip_install() {
    "$venv/bin/pip" install --quiet --no-compile --disable-pip-version-check "$@"
}

# Takes a folder and packages. Without micromamba, the checks that need them say that they are skipped.
conda_install() {
    if [ ! -d "$target/$1/bin" ] && command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$target/$1" --channel conda-forge "${@:2}"
    fi
}

install_compiler() {
    apt_install cc:build-essential make
}

# What the lints and the quick checks need.
install_tools() {
    apt_install redis-server redis-benchmark:redis-tools memcached curl openssl ip:iproute2 nft:nftables \
        dnsmasq:dnsmasq-base strace tmux python3
    python3 -c 'import ensurepip, venv' 2>/dev/null || apt_install python3-venv
    [ -x "$venv/bin/pip" ] || python3 -m venv "$venv"
    pip_install 'redis>=8,<9' 'pymemcache>=4,<5' 'ruff==0.17.*' 'mypy==2.*'
    # The referee for what is newer than Debian's Redis.
    conda_install ci-redis redis-server=8.8
    rustc --version
    redis-server --version
    "$venv/bin/python" -c 'import redis; print("redis-py", redis.__version__)'
}

# What only `long` needs: other languages and their frameworks, a browser, and the tools for containers.
install_frameworks() {
    apt_install valgrind podman runc chromium-headless-shell fonts-dejavu-core promtool:prometheus \
        php-cli php-redis php-symfony-{cache,lock} php-illuminate-{cache,redis} php-memcache{,d} ruby-{sidekiq,dalli} \
        libmemcached-dev python3-dev zlib1g-dev haproxy prometheus-redis-exporter go:golang-go golang-gopkg-redis.v5-dev
    pip_install 'valkey-glide>=2,<3' 'celery>=5,<6' 'django>=5,<7' 'django-redis>=7,<8' 'limits>=5,<6' 'rq>=3,<4' \
        'playwright>=1.50,<2' 'pylibmc>=1.6,<2' 'schemathesis==4.32.*' 'pyyaml>=6,<7'
    node -e 'process.exit(+(parseInt(process.versions.node) < 26))' 2>/dev/null || conda_install ci-node nodejs=26
    conda_install ci-valkey valkey-server=9
    command -v helm >/dev/null || conda_install ci-conda kubernetes-helm docker-compose
}

black_box() {
    "$venv/bin/python" cli/tests/clients/run.py --jobs 3 --timeout-scale 2 "$@"
}
