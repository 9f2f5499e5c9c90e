# Packages prebuilt binaries. deploy/rpm/build.sh defines `tree`, `pgha_version` and `pgha_release`.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w6.xzdio

Name: pgha
Version: %{pgha_version}
Release: %{pgha_release}
Summary: High-availability manager for PostgreSQL
License: Apache-2.0
Requires(pre): /usr/sbin/useradd
# Red Hat ships pg_waldump in postgresql-contrib.
Recommends: postgresql-server, postgresql-contrib, ca-certificates
Suggests: pgbackrest, pgbouncer

%description
pgha runs as a sidecar that manages PostgreSQL on each host. The sidecars
elect a primary using Raft, route clients to it, and promote a replica if it
fails. Run `pgha setup` to make a host a member of a cluster.

%install
mkdir -p %{buildroot}
cp -a %{tree}/. %{buildroot}

%files
/usr/bin/pgha
/usr/bin/pgha-ctl
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
%doc /usr/share/man/man1/*
%doc /usr/share/doc/pgha

%pre
# Create the service account the same way as the PostgreSQL RPMs, which reuse an existing account.
getent group postgres >/dev/null || groupadd -r -f -g 26 postgres
if ! getent passwd postgres >/dev/null; then
    set -- -r -M -g postgres -d /var/lib/pgsql -s /bin/bash -c "PostgreSQL Server" postgres
    useradd -u 26 "$@" 2>/dev/null || useradd "$@"
fi

%post
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    # A reload keeps the sessions. It needs --keep-sessions, and a running version of at least 0.5.
    systemctl try-reload-or-restart pgha-proxy.service || systemctl try-restart pgha-proxy.service
    if systemctl --quiet is-active pgha.service; then
        # Restart only the sidecar. PostgreSQL keeps running on a replica; a primary switches over first.
        systemctl kill --kill-who=main --signal=USR2 pgha.service
    elif systemctl --quiet is-enabled pgha.service 2>/dev/null; then
        # The package is being reinstalled on a host that is already set up.
        systemctl start pgha.service
    fi
fi || :

%preun
# Stop the services on removal, but not on upgrade. Data and configuration are kept for a reinstallation.
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    systemctl stop pgha.service pgha-proxy.service
fi || :

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi || :
