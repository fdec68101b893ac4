#!/bin/sh
# Add the entry point and the commands `vault` and `bao` to the image's virtual environment, and remove pip.
set -eu
install -m 755 "$(dirname "$0")/docker-entrypoint.sh" /opt/conclave/bin/
cd /opt/conclave
bin/python -m pip uninstall -q -y --root-user-action=ignore pip
mkdir libexec
for name in vault bao; do
    # A process has its interpreter's name, and preStop hooks look for it with `pidof vault`.
    ln -s ../bin/python "libexec/$name"
    sed "1s|.*|#!/opt/conclave/libexec/$name|" bin/conclave >"bin/$name"
    chmod 755 "bin/$name"
done
