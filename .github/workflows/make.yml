# Runs make targets for the other workflows. With CI=true a skipped test fails, so this is Debian 12, as root, with the
# rights to mount file systems and run containers.
name: make
on:
  workflow_call:
    inputs:
      command: {type: string, required: true}
permissions:
  contents: read
jobs:
  make:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: debian:12
      options: --privileged --init
      volumes: [/var/lib/containers] # podman's overlays do not work on Docker's
    steps:
      - run: >
          apt-get update -q && apt-get install -q -y --no-install-recommends git make python3-venv ca-certificates bzip2 curl procps
          podman podman-compose buildah runc netavark aardvark-dns iptables iproute2 debootstrap
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - run: chown -R root:root . # git rejects a checkout of another user
      - uses: mamba-org/setup-micromamba@v2
        with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none}
      - run: micromamba create -q -y -p /opt/python -c conda-forge "python=$(cat .python-version)"
      - run: make tools transcripts PYTHON=/opt/python/bin/python
      - run: ${{ inputs.command }}
