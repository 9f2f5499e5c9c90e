# Barman for a pgha cluster, with PostDock's variables: deploy/barman/README.md
#
#   docker build -t pgha/barman deploy/barman
ARG BASE=debian:bookworm-slim
FROM ${BASE}
ARG PG_MAJOR=15

# Newer versions of PostgreSQL need a newer Barman, too: both come from the same place.
RUN groupadd --system --gid 999 barman \
    && useradd --system --uid 999 --gid barman --home-dir /var/backups --shell /bin/bash barman \
    && apt-get update \
    && apt-get install -y --no-install-recommends postgresql-common python3-croniter tini \
    && if ! apt-cache show "postgresql-client-$PG_MAJOR" >/dev/null 2>&1; then \
        apt-get install -y --no-install-recommends ca-certificates \
        && /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y; \
    fi \
    && apt-get install -y --no-install-recommends barman "postgresql-client-$PG_MAJOR" \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /var/log/* \
    && install --directory --owner barman --group barman --mode 0700 /var/backups

COPY --chmod=755 barman.py /usr/local/bin/pgha-barman
COPY --chmod=755 fill-timelines.sh /usr/local/bin/
ENV PG_MAJOR=$PG_MAJOR HOME=/var/backups LANG=C.UTF-8 BARMAN_CONFIG=/tmp/barman.conf
USER barman
VOLUME /var/backups
HEALTHCHECK --interval=60s --timeout=30s --start-period=5m CMD ["barman", "-c", "/tmp/barman.conf", "check", "--nagios", "all"]
ENTRYPOINT ["tini", "--", "pgha-barman"]
