# Packs programs that are built already: deploy/rpm/build.sh gives `tree`, `pgha_version` and `pgha_release`.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w6.xzdio

Name: pgha
Version: %{pgha_version}
Release: %{pgha_release}
Summary: Sidecar that keeps a PostgreSQL cluster writable
License: Apache-2.0
Requires(pre): /usr/sbin/useradd
# Red Hat has pg_waldump in the second one.
Recommends: postgresql-server, postgresql-contrib, ca-certificates
Suggests: pgbackrest, pgbouncer

%description
A sidecar on every node owns its PostgreSQL. The sidecars agree by Raft on one
primary, the others replicate from it, and when it fails one of them takes
over. `pgha setup` makes a host a member.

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
# The account of the service, as PostgreSQL's own RPMs make it. They use it if it is there.
getent group postgres >/dev/null || groupadd -r -f -g 26 postgres
if ! getent passwd postgres >/dev/null; then
    set -- -r -M -g postgres -d /var/lib/pgsql -s /bin/bash -c "PostgreSQL Server" postgres
    useradd -u 26 "$@" 2>/dev/null || useradd "$@"
fi

%post
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    # Sessions get five seconds to end their transactions.
    systemctl try-restart pgha-proxy.service
    if systemctl --quiet is-active pgha.service; then
        # The sidecar makes room for the new program: PostgreSQL of a replica goes on, a primary hands over first.
        systemctl kill --kill-who=main --signal=USR2 pgha.service
    elif systemctl --quiet is-enabled pgha.service 2>/dev/null; then
        # `pgha setup` was here before the package was removed.
        systemctl start pgha.service
    fi
fi || :

%preun
# An upgrade stops nothing. Data and configuration stay: installed again, the member returns with them.
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    systemctl stop pgha.service pgha-proxy.service
fi || :

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi || :
