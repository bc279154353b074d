# Member image. Build from the repository root: docker build -f examples/deploy/compose/Dockerfile -t graft .
ARG BASE=python:3.13-slim-bookworm

FROM $BASE AS build
ARG EXTRAS=dns,environments,object-storage,oidc,otel
WORKDIR /src
COPY pyproject.toml constraints.txt README.md LICENSE ./
COPY dsl dsl
COPY graft graft
RUN python -m venv /opt/graft && /opt/graft/bin/pip install --no-cache-dir -c constraints.txt ".[$EXTRAS]"

FROM $BASE
# tini reaps orphaned step processes and forwards SIGTERM only to the member.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends tini \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 1000 --home-dir /var/lib/graft graft \
    && useradd --uid 2000 --create-home graft-steps \
    && install -d -o graft -g graft -m 700 /var/lib/graft /etc/graft/certs
COPY --from=build /opt/graft /opt/graft
ENV PATH=/opt/graft/bin:$PATH
# For jobs and clients. Members run as UID 0 with six capabilities, and their steps as graft-steps: see compose.yaml.
USER 1000
WORKDIR /var/lib/graft
ENTRYPOINT ["tini", "--"]
CMD ["graft", "serve"]
