# A host as people have it: Debian with systemd. What the package recommends is fetched here once, and installed in each container.
FROM debian:bookworm-slim
# Docker's image forbids packages to start services.
RUN rm -f /usr/sbin/policy-rc.d && apt-get update \
    && apt-get install -y --no-install-recommends systemd systemd-sysv procps \
    && apt-get install -y --download-only postgresql adduser
STOPSIGNAL SIGRTMIN+3
CMD ["/lib/systemd/systemd"]
