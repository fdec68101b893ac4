# Conclave's server, agent, injector and command line. The image runs as any user, also with a read-only root, and has the
# commands and directories that manifests for Vault and OpenBao expect.
#   docker build -t conclave --build-arg CONCLAVE_REVISION="$(git log -1 --format='%H %ct')" .
#   docker buildx build --platform linux/amd64,linux/arm64 -t REGISTRY/conclave:0.7.0.dev0 --push .
#   docker run --rm -p 127.0.0.1:8200:8200 conclave server -dev -dev-listen-address=0.0.0.0:8200
# Any Debian image with Python 3.15 or newer will do.
ARG BASE=python:3.15-slim
FROM $BASE AS build
WORKDIR /src
COPY . .
# What `conclave version` shows. The build does not see the repository; without this argument the image names no commit.
ARG CONCLAVE_REVISION=
# The extras of pyproject.toml, also for the Debian package. Fewer of them make a smaller image.
ARG EXTRAS=clouds,databases,etcd,kubernetes,ldap,s3,seals,traces
# A machine with a package index or authority of its own hands them in as secrets, which stay out of every layer.
RUN --mount=type=secret,id=pip,target=/etc/pip.conf,required=false \
    --mount=type=secret,id=ca,target=/etc/ssl/pip-ca.pem,required=false \
    sh deploy/install /opt/conclave "$EXTRAS" \
    && sh deploy/image/add-commands.sh

FROM $BASE
LABEL org.opencontainers.image.title="Conclave" org.opencontainers.image.licenses="Apache-2.0"
# The base image has no byte code, and with a read-only root Python would compile the standard library at each start.
RUN python3 -m compileall -q -x '/(tests?|idlelib|lib2to3|tkinter|site-packages)/' "$(python3 -c 'import os; print(os.path.dirname(os.__file__))')" \
    && groupadd --gid 10001 conclave \
    && useradd --uid 10001 --gid conclave --no-create-home --home-dir /conclave --shell /usr/sbin/nologin conclave \
    && mkdir -p /conclave/data /conclave/config /conclave/keys \
    && chown -R conclave:conclave /conclave && chmod 700 /conclave/data /conclave/keys \
    && install -d -m 1777 /home/vault /vault/config /vault/data /vault/file /vault/logs \
    && ln -s vault /openbao && ln -s vault /home/openbao \
    && ln -s /opt/conclave/bin/vault /opt/conclave/bin/bao /bin/ \
    && ln -s /opt/conclave/bin/docker-entrypoint.sh /usr/local/bin/
COPY --from=build /opt/conclave /opt/conclave
ENV PATH=/opt/conclave/bin:$PATH PYTHONUNBUFFERED=1 HOME=/home/vault
USER 10001:10001
WORKDIR /conclave
VOLUME /conclave/data
EXPOSE 8200 8201
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["server", "-config=/conclave/config"]
