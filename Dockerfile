# One image for the node (`kingbus node`), the CLI and the operator. It is built from the lock files and needs no compiler.
#   docker build -t kingbus .
#   docker run -v kingbus:/var/lib/kingbus -v $PWD:/etc/kingbus:ro kingbus    # reads /etc/kingbus/kingbus.yaml
# `make image` also builds it without Docker. docs/tutorials/kubernetes.md describes how to run it.
ARG BASE_IMAGE=python:3.15-slim-trixie

FROM ${BASE_IMAGE} AS build
# For builds behind a package mirror: --build-arg PIP_INDEX_URL=...
ARG PIP_INDEX_URL
# For reproducible builds: keeps the current time out of the wheel, the bytecode and /etc/shadow.
ARG SOURCE_DATE_EPOCH=315532800
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
WORKDIR /src
COPY requirements/ requirements/
# Build tools get their own environment, so that the runtime one has neither pip nor setuptools.
RUN python -m venv /opt/tools \
    && /opt/tools/bin/pip install --require-hashes -r requirements/build.txt \
    && python -m venv --without-pip /opt/kingbus \
    && /opt/tools/bin/pip --python /opt/kingbus/bin/python install --no-compile --require-hashes \
       -r requirements/node.txt -r requirements/operator.txt
# .dockerignore admits only the files that the wheel needs.
COPY . .
# Normalize the file modes, which vary between checkouts: they are in the wheel, whose hash is in the image.
RUN chmod -R u=rwX,go=rX . \
    && /opt/tools/bin/pip wheel --no-deps --no-build-isolation --wheel-dir /dist . \
    && /opt/tools/bin/pip --python /opt/kingbus/bin/python install --no-compile --no-deps --no-index /dist/*.whl \
    # The dependencies' own tests are a sixth of the total size.
    && find /opt/kingbus/lib -type d -name tests -prune -exec rm -rf {} + \
    # So are the Kubernetes client's API classes and models, which it loads lazily and Kingbus never uses.
    && find /opt/kingbus/lib -regex '.*/kubernetes/.*client/\(api\|models\)/[^_].*' -delete \
    # Recompile everything (-f): pip leaves timestamped bytecode for the modules that it imported.
    && /opt/kingbus/bin/python -m compileall -q -f --invalidation-mode unchecked-hash /opt/kingbus/lib

FROM ${BASE_IMAGE}
ARG SOURCE_DATE_EPOCH=315532800
ARG VERSION=0.7.0
LABEL org.opencontainers.image.title="Kingbus" \
      org.opencontainers.image.description="A distributed MySQL and MariaDB binlog server" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}"
RUN groupadd --gid 10001 kingbus \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/kingbus --create-home --shell /usr/sbin/nologin kingbus \
    && chmod 0750 /var/lib/kingbus
COPY --from=build /opt/kingbus /opt/kingbus
ENV PATH=/opt/kingbus/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
USER 10001:10001
WORKDIR /var/lib/kingbus
VOLUME /var/lib/kingbus
# Replicas, Raft, admin.
EXPOSE 3306 7401 8080
STOPSIGNAL SIGTERM
ENTRYPOINT ["kingbus"]
CMD ["node", "--config", "/etc/kingbus/kingbus.yaml"]
