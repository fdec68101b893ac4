#!/bin/sh
# Run a command of Conclave, with or without the program's name in front. As in Vault's image, a server also reads
# VAULT_LOCAL_CONFIG and, without -config, the directory /vault/config; and -dev listens on every interface.
set -eu
program=vault
case "${1:-}" in
conclave | vault | bao) program=$1 && shift ;;
sh | bash | /*) exec "$@" ;;
esac

if [ "${1:-}" = server ]; then
    shift
    case "$*" in
    *-config*) ;;
    *) [ -z "$(ls /vault/config/*.hcl /vault/config/*.json 2>/dev/null)" ] || set -- -config=/vault/config "$@" ;;
    esac
    text=${BAO_LOCAL_CONFIG:-${VAULT_LOCAL_CONFIG:-}}
    if [ -n "$text" ]; then
        file=$(mktemp -p /dev/shm) # writable even with a read-only root
        printf '%s\n' "$text" >"$file"
        set -- "-config=$file" "$@"
    fi
    export VAULT_DEV_LISTEN_ADDRESS="${VAULT_DEV_LISTEN_ADDRESS:-0.0.0.0:8200}"
    set -- server "$@"
fi
exec "$program" "$@"
