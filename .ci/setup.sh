# The build settings and tools of `run` and `long`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0 RUST_BACKTRACE=1 DEBIAN_FRONTEND=noninteractive

# One build serves the tests, the black-box checks and the container: static like releases, with debug assertions, and
# optimized just enough for servers to keep up with their clients.
host=$(rustc -vV | sed -n 's/^host: //p')
export CARGO_BUILD_TARGET=$host RUSTFLAGS='-C target-feature=+crt-static' CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_PROFILE_DEV_DEBUG=0
export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/rustc
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
server=$target/$host/debug/fulmar
venv=$target/ci-venv
PATH=$PATH:$target/ci-conda/bin
export NEWER_REDIS=$target/ci-redis/bin/redis-server

step() {
    printf '\n== %s (at %d s)\n' "$*" "$SECONDS"
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

install_missing() {
    local missing=()
    command -v redis-server >/dev/null || missing+=(redis-server)
    command -v redis-benchmark >/dev/null || missing+=(redis-tools)
    command -v memcached >/dev/null || missing+=(memcached)
    command -v curl >/dev/null || missing+=(curl)
    command -v ip >/dev/null || missing+=(iproute2)
    command -v nft >/dev/null || missing+=(nftables)
    command -v dnsmasq >/dev/null || missing+=(dnsmasq-base)
    command -v valgrind >/dev/null || missing+=(valgrind)
    command -v strace >/dev/null || missing+=(strace)
    command -v podman >/dev/null || missing+=(podman)
    command -v chromium-headless-shell >/dev/null || missing+=(chromium-headless-shell fonts-dejavu-core)
    command -v promtool >/dev/null || missing+=(prometheus)
    command -v tmux >/dev/null || missing+=(tmux)
    command -v runc >/dev/null || missing+=(runc)
    command -v make >/dev/null && command -v cc >/dev/null || missing+=(build-essential)
    command -v python3 >/dev/null || missing+=(python3)
    command -v npm >/dev/null || missing+=(nodejs npm)
    php -m 2>/dev/null | grep -qx redis || missing+=(php-cli php-redis)
    local package
    for package in php-symfony-{cache,lock} php-illuminate-{cache,redis} ruby-{sidekiq,dalli} php-memcache{,d} libmemcached-dev zlib1g-dev; do
        dpkg -s "$package" >/dev/null 2>&1 || missing+=("$package")
    done
    python3 -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3-venv)
    if [ "${#missing[@]}" -gt 0 ]; then
        echo "installing ${missing[*]}"
        as_root apt-get update -qq
        # The packaged services would take ports and cores; RUNLEVEL=1 keeps them from starting.
        as_root env RUNLEVEL=1 apt-get install -y -qq --no-install-recommends "${missing[@]}"
    fi
}

install_tools() {
    install_missing
    [ -x "$venv/bin/pip" ] || python3 -m venv "$venv"
    "$venv/bin/python" -c 'import celery, django, django_redis, glide, limits, redis, rq' 2>/dev/null || "$venv/bin/pip" install -q \
        'redis>=5,<9' 'valkey-glide>=2,<3' 'celery>=5,<6' 'django>=4,<7' 'django-redis>=6,<8' 'limits>=5,<6' 'rq>=2,<3'
    "$venv/bin/python" -c 'import playwright, pylibmc, pymemcache, schemathesis' 2>/dev/null || "$venv/bin/pip" install -q \
        'playwright>=1.50,<2' 'pylibmc>=1.6,<2' 'pymemcache>=4,<5' 'schemathesis==4.32.*'
    "$venv/bin/python" -c 'import yaml' 2>/dev/null || "$venv/bin/pip" install -q 'pyyaml>=6,<7'
    # Debian has no Helm. Without one, the checks of the chart say that they are skipped.
    if ! command -v helm >/dev/null && command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$target/ci-conda" --channel conda-forge kubernetes-helm docker-compose
    fi
    # The referee for what is newer than Debian's Redis. Without it, those checks say that they are skipped.
    if [ ! -x "$NEWER_REDIS" ] && command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$target/ci-redis" --channel conda-forge redis-server=8.8
    fi
    [ -x "$venv/bin/ruff" ] || "$venv/bin/pip" install -q 'ruff==0.17.*'
    [ -x "$venv/bin/mypy" ] || "$venv/bin/pip" install -q 'mypy==2.*'
    rustc --version
    redis-server --version
    "$venv/bin/python" -c 'import redis; print("redis-py", redis.__version__)'
}

black_box() {
    "$venv/bin/python" cli/tests/clients/run.py --jobs 3 --timeout-scale 2 "$@"
}
