#!/bin/sh
# Make a cluster of three nodes, and unseal them. It can be run again: finished steps are skipped.
# STORAGE is raft, or an external store, on which nodes do not join.
set -eu
umask 077
keys=/conclave/keys/init.json
storage=${STORAGE:-raft}

cat >&2 <<'WARNING'
**********************************************************************
*  THE UNSEAL KEY AND THE ROOT TOKEN ARE WRITTEN TO A VOLUME.        *
*  Whoever can read it owns every secret. This is for trying things  *
*  out; a real cluster's key shares belong to several people.        *
**********************************************************************
WARNING

use() { export VAULT_ADDR="http://$1:8200"; }

retry() { # retry FAULT COMMAND: repeat the command until it succeeds
    fault=$1
    shift
    tries=0
    until "$@"; do
        tries=$((tries + 1))
        [ "$tries" -lt 120 ] || { echo "$fault" >&2; exit 1; }
        sleep 0.5
    done
}

responds() { conclave status >/dev/null 2>&1 || [ $? != 1 ]; }
is_initialized() { conclave operator init -status >/dev/null 2>&1; }
is_unsealed() { conclave status >/dev/null 2>&1; }

initialize() { # fails while a store is starting
    is_initialized && return
    conclave operator init -key-shares=1 -key-threshold=1 -format=json >"$keys.new" || return
    mv "$keys.new" "$keys" || exit 1
    echo "node-1 has founded a cluster"
}

unseal() { # and wait until it serves: a new member's state arrives after the response
    is_unsealed || conclave operator unseal "$key" >/dev/null
    retry "$1 stays sealed" is_unsealed
    echo "$1 is unsealed"
}

for node in node-1 node-2 node-3; do
    use "$node"
    retry "$node does not respond" responds
done
use node-1
retry "node-1 cannot be initialized" initialize
key=$(python3 -c 'import json, sys; print(json.load(open(sys.argv[1]))["unseal_keys_b64"][0])' "$keys")
unseal node-1
for node in node-2 node-3; do
    use "$node"
    if [ "$storage" = raft ]; then
        is_initialized || conclave operator raft join http://node-1:8200 >/dev/null
    else
        retry "$node does not find the cluster in the store" is_initialized
    fi
    unseal "$node"
done
use node-1
VAULT_TOKEN=$(python3 -c 'import json, sys; print(json.load(open(sys.argv[1]))["root_token"])' "$keys")
export VAULT_TOKEN
retry "the cluster has no leader" conclave operator members # all are unsealed, and elect a leader
