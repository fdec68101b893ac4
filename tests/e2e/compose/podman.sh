# For scripts that run containers with podman (source this file). On Debian, as root, it needs no container registry: the base
# image is made of Debian's own packages. `work` names a folder for temporary files.

skip() { echo "skipped: $*" >&2; exit 77; }

require_podman() { # [PROGRAM...]: skip the test without root, podman, or one of these programs
    [ "$(id -u)" = 0 ] || skip "this test needs root"
    for program in podman runc debootstrap "$@"; do
        command -v "$program" >/dev/null || skip "this test needs $program; on Debian:" \
            "apt-get install podman podman-compose buildah runc netavark aardvark-dns iptables iproute2 debootstrap"
    done
}

settle_podman() { # runc and modest limits: what works in a container within a container, too
    cat >"$work/containers.conf" <<'CONF'
[engine]
runtime="runc"
[containers]
default_ulimits=["nofile=1024:1024","nproc=4096:4096"]
CONF
    export CONTAINERS_CONF=$work/containers.conf
}

debian_image=localhost/conclave-debian
base_image=docker.io/library/python:3.15-slim

make_debian_image() { # Debian 12 with its own Python, which is too old for Conclave
    podman image exists $debian_image && return
    say "making an image from Debian's packages"
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Codename: bookworm' 'Component: main' 'Created-By: Packages' | head -n 1)
    debootstrap --variant=minbase --include=python3,python3-venv,ca-certificates bookworm "$work/root" "$mirror" >"$work/debootstrap.log" ||
        { tail -n 20 "$work/debootstrap.log"; fail "debootstrap"; }
    tar -C "$work/root" -c . | podman import - $debian_image >/dev/null
}

make_base_image() { # a BASE for the Dockerfile without a registry: Debian with the package's interpreter in /usr/local
    podman image exists $base_image && return
    make_debian_image
    say "adding Python to that image"
    deploy/debian/interpreter "$work/context/python" /usr/local
    printf 'FROM %s\nCOPY python /usr/local\n' $debian_image |
        podman build -q --runtime runc --network=host --isolation=chroot -t $base_image -f - "$work/context"
}

make_systemd_image() { # IMAGE [FROM]: the base image, or another one, with systemd and logrotate
    make_base_image
    case $(podman history --no-trunc "$1" 2>/dev/null) in *logrotate*) return ;; esac
    say "adding systemd to the image"
    printf 'FROM %s\nRUN apt-get update -q && apt-get install -q -y --no-install-recommends systemd-sysv logrotate\n' "${2:-$base_image}" |
        podman build -q --runtime runc --network=host --isolation=chroot -t "$1" -
}

make_postgres_image() { # IMAGE: a stand-in for the official image, with Debian's PostgreSQL
    make_base_image
    podman image exists "$1" && return
    say "adding PostgreSQL to the base image"
    podman build -q --runtime runc --network=host --isolation=chroot -t "$1" tests/e2e/compose/postgres
}

fetch_source() { # the last commit into $work/source, and the wheels that deploy/install needs into $work/wheels
    git clone -q . "$work/source"
    scripts/requirements run,build | .venv/bin/pip download -q --cache-dir build/pip --no-deps -d "$work/wheels" -r /dev/stdin \
        --only-binary :all:
}

pip_settings() { # what the build needs of this machine's pip: indexes that are reached by HTTP, and whom TLS trusts
    printf '[global]\ncert = /etc/ssl/pip-ca.pem\n'
    "$python" -m pip config get global.index-url 2>/dev/null | grep -E '^https?://' | sed 's/^/index-url = /' || true
}

build_image() { # [OPTIONS]: the Dockerfile; uses `engine`, `image` and `python`
    say "building the image"
    pip_settings >"$work/pip.conf"
    set -- "$@" --secret "id=pip,src=$work/pip.conf" --secret "id=ca,src=${PIP_CERT:-/etc/ssl/certs/ca-certificates.crt}"
    set -- "$@" --build-arg "CONCLAVE_REVISION=$(git log -1 --format='%H %ct')"
    if [ "$engine" = podman ]; then
        podman build -q --runtime runc --network=host --isolation=chroot --build-arg BASE=$base_image "$@" -t "$image" .
    else
        docker build -q "$@" -t conclave:local .
    fi
}
