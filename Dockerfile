# Two images from one file: `ddq` for operators, and `chaos`, the same with the tools with which the
# chaos harness injects faults. Built by tools/image.sh, which lists what the build uses of this
# machine; none of it is in a stage that is kept. The classic builder is enough.

ARG STORE_IMAGE=debian:trixie-slim

# Another store to test with, as redis:7.2-bookworm; by default nothing is taken from it.
FROM ${STORE_IMAGE} AS store

FROM debian:trixie-slim AS tools
# Certificate authorities of the machine that builds; empty where it has none of its own.
COPY .build-ca/ /usr/local/share/ca-certificates/
RUN apt-get update -qq \
 && apt-get install -y -qq --no-install-recommends ca-certificates \
 && update-ca-certificates

FROM tools AS conda
ARG PIP_INDEX_URL
ARG PIP_EXTRA_INDEX_URL
ARG CONDA_FORGE_URL
RUN apt-get install -y -qq --no-install-recommends python3-venv \
 && python3 -m venv /opt/installer \
 && /opt/installer/bin/pip install --cert /etc/ssl/certs/ca-certificates.crt py-rattler==0.30.2
ENV PATH=/opt/installer/bin:$PATH
COPY tools/conda_install.py ./
# conda-forge's build has TLS. Debian's is Valkey 8, which cannot read the files of Valkey 9.
RUN python conda_install.py /opt/valkey 'valkey-server=9.1' \
 && rm -rf /opt/valkey/include /opt/valkey/bin/valkey-benchmark /opt/valkey/bin/valkey-cli
# Debian's Python is older. With the links, Python trusts the system's certificate authorities.
RUN python conda_install.py /opt/python 'python=3.15' \
 && rm -rf /opt/python/ssl/certs /opt/python/ssl/*.pem /opt/python/lib/*.a /opt/python/share/man \
 && ln -s /etc/ssl/certs /opt/python/ssl/certs \
 && ln -s /etc/ssl/certs/ca-certificates.crt /opt/python/ssl/cert.pem \
 && /opt/python/bin/python -m compileall -q -j 0 /opt/python/lib/python3.15

FROM tools AS python
ENV PIP_CERT=/etc/ssl/certs/ca-certificates.crt PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
COPY --from=conda /opt/python /opt/python
RUN apt-get install -y -qq --no-install-recommends gcc libc6-dev \
 && /opt/python/bin/python -m venv /opt/build \
 && /opt/python/bin/python -m venv --without-pip /opt/ddq
ENV PATH=/opt/build/bin:$PATH
WORKDIR /src

# A stage of its own, so that other edits of pyproject.toml keep the layers of the dependencies.
FROM python AS requirements
COPY pyproject.toml requirements.lock ./
RUN sed -e 's/ \\$//' -e '/--hash=/d' -e '/^ *#/d' requirements.lock >constraints.txt \
 && python -c 'import tomllib; p = tomllib.load(open("pyproject.toml", "rb"))["project"]; print(*p["dependencies"], *p["optional-dependencies"]["console"], sep="\n")' \
      >requirements.txt

FROM python AS build
ARG PIP_INDEX_URL
ARG PIP_EXTRA_INDEX_URL
COPY --from=requirements /src/*.txt ./
RUN pip install --constraint constraints.txt hatchling \
 && pip --python /opt/ddq/bin/python install --constraint constraints.txt --requirement requirements.txt \
 && ln -s /opt/valkey/bin/valkey-server /opt/valkey/bin/valkey-sentinel /opt/ddq/bin/

FROM build AS package
COPY hatch_build.py pyproject.toml README.md LICENSE ./
COPY ddq ddq
RUN hatchling build --target wheel \
 && pip --python /opt/ddq/bin/python install --no-deps --root /package dist/*.whl

# Everything but ddq itself, which each image adds last.
FROM debian:trixie-slim AS runtime
# valkey-tools has valkey-cli, for health checks of data nodes and for operators.
RUN apt-get update -qq \
 && apt-get install -y -qq --no-install-recommends netbase tzdata valkey-tools \
 && rm -rf /var/lib/apt/lists/* \
 && ln -s /opt/python/bin/python3 /usr/bin/python3 \
 && useradd --uid 10001 --create-home --home-dir /var/lib/ddq ddq
COPY --from=conda /opt/python /opt/python
COPY --from=conda /opt/valkey /opt/valkey
COPY --from=build /opt/ddq /opt/ddq
ENV PATH=/opt/ddq/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
USER ddq
WORKDIR /var/lib/ddq
EXPOSE 50051
# With the default --drain-ms a server ends within the 10 s that container engines give it; give more
# time (docker stop --time, terminationGracePeriodSeconds) where --drain-ms is more.
STOPSIGNAL SIGTERM
ENTRYPOINT ["ddq"]
CMD ["--help"]

FROM runtime AS ddq
COPY deploy/image/healthcheck /usr/local/bin/healthcheck
# On the loopback of the container, for the health check; another address shows the metrics to others.
ENV DDQ_METRICS_LISTEN=127.0.0.1:9100
# For `ddq serve`, `ddq dev`, `ddq scheduler` and `ddq console` with DDQ_CONSOLE_LISTEN; containers of the
# store need another one.
HEALTHCHECK --interval=5s --timeout=10s --start-period=120s --retries=3 CMD ["healthcheck"]
COPY --from=package /package/opt/ddq /opt/ddq

# Behind `ddq`, which the classic builder then builds without it.
FROM tools AS toxiproxy
ARG GOPROXY
ARG GONOSUMDB
ARG TOXIPROXY_VERSION=v2.5.0
RUN apt-get install -y -qq --no-install-recommends golang-go
RUN export GOTOOLCHAIN=local CGO_ENABLED=0; \
    [ -n "${GOPROXY}" ] || unset GOPROXY; \
    go install -trimpath "github.com/Shopify/toxiproxy/v2/cmd/server@${TOXIPROXY_VERSION}" \
 && mv /root/go/bin/server /toxiproxy-server

FROM runtime AS chaos
USER root
RUN apt-get update -qq \
 && apt-get install -y -qq --no-install-recommends iproute2 iptables libfaketime valkey-sentinel valkey-server \
 && rm -rf /var/lib/apt/lists/* \
 && ln -s /usr/lib/*/faketime/libfaketime.so.1 /usr/local/lib/libfaketime.so.1
COPY --from=toxiproxy /toxiproxy-server /usr/local/bin/toxiproxy-server
COPY --from=store /usr/local/bin /opt/store/bin
# Which store a cluster runs: conda-forge's (valkey-9), Debian's (valkey-8), or that of STORE_IMAGE (image).
ARG STORE=valkey-9
RUN case "${STORE}" in \
        valkey-9) server=/opt/ddq/bin/valkey-server ;; \
        valkey-8) server=/usr/bin/valkey-server ;; \
        image) server=$(ls /opt/store/bin/valkey-server /opt/store/bin/redis-server 2>/dev/null | head -n 1) ;; \
        *) echo "STORE is valkey-9, valkey-8 or image, not '${STORE}'"; exit 1 ;; \
    esac \
 && ln -s "${server:?STORE_IMAGE has neither valkey-server nor redis-server in /usr/local/bin}" \
      /usr/local/bin/store-server \
 && ln -s "$server" /usr/local/bin/store-sentinel \
 && store-server --version
ENTRYPOINT []
CMD ["sleep", "infinity"]
COPY --from=package /package/opt/ddq /opt/ddq
