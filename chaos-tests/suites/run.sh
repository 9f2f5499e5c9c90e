#!/usr/bin/env bash
# Runs the test suites of PostgreSQL, psycopg and asyncpg through `pgha proxy --keep-sessions`, and
# compares the results with those on a member's port. See README.md.
set -euo pipefail
self=$(readlink -f "$0")
here=$(dirname "$self")
work=${SUITES_DIR:-/var/tmp/pgha-suites}
pg=$(printf '%s\n' /usr/lib/postgresql/* | sort -V | tail -1)
major=${pg##*/}
tools=$pg/lib/pgxs/src/test
sources=$work/postgresql/src/test
psycopg=3.3.4 psycopg_pool=3.3.1 asyncpg=0.32.0
member_port=5432 proxy_port=6432
# The password "suites" with 1 SCRAM iteration, because the reconnect mode logs in constantly.
# shellcheck disable=SC2016
verifier='SCRAM-SHA-256$1:c2FsdA==$yVNBKqtqcTsps9qvzBls/vC/V+mdf1k5CjuhcRwak/U=:QzCDasbXqtAMjXKl16eLlQcSVCdpEybsF0FOpFGY7Wc='
export LC_ALL=C.UTF-8

fetch() {
    local version
    version=$(dpkg-query -Wf '${Version}' "postgresql-$major")
    mkdir -p "$work"/{bin,postgresql,psycopg,asyncpg}
    cd "$work"
    apt-get -qq source --download-only "postgresql-$major=$version"
    apt-get -qq download "postgresql-server-dev-$major=$version"
    dpkg -x "postgresql-server-dev-${major}_${version}"_*.deb dev
    tar xf "postgresql-${major}_${version%%-*}.orig.tar.bz2" -C postgresql --strip-components 1 --wildcards '*/src/test'

    python3 -m venv venv
    venv/bin/pip install --quiet "psycopg[binary]==$psycopg" "psycopg-pool==$psycopg_pool" "asyncpg==$asyncpg" \
        'pytest==8.*' pytest-timeout anyio distro pproxy
    venv/bin/pip download --quiet --no-deps --no-binary asyncpg "asyncpg==$asyncpg"
    tar xf "asyncpg-$asyncpg.tar.gz" -C asyncpg --strip-components 1 "asyncpg-$asyncpg/tests"
    # psycopg's source distribution has no tests.
    [ -d psycopg.git ] || git clone --quiet --bare "${PSYCOPG_REPO:-https://github.com/psycopg/psycopg}" psycopg.git
    git -C psycopg.git archive "$psycopg" tests tools pyproject.toml | tar x -C psycopg
}

build() {
    local cc=(cc -O0 -w -D_GNU_SOURCE -I"$work/dev/usr/include/postgresql/$major/server" -I/usr/include/postgresql{,/internal})
    local libs=(-L"$work/dev$pg/lib" -lpgcommon -lpgport -lpq -lm)
    cd "$work/bin"
    cp "$pg"/lib/{autoinc,refint}.so "$tools/isolation/pg_isolation_regress" .
    "${cc[@]}" -shared -fPIC -o regress.so "$sources/regress/regress.c"
    "${cc[@]}" -o libpq_pipeline "$sources/modules/libpq_pipeline/libpq_pipeline.c" "${libs[@]}"

    # isolationtester detects lock waits by backend PID, which a reconnect changes. This copy uses
    # application_name instead, and polls on the member's port.
    local backends="FROM pg_stat_get_activity(NULL) WHERE leader_pid IS NULL AND application_name"
    sed -e "s/PQconnectdb(conninfo)/PQconnectdb(i ? conninfo : psprintf(\"%s port=$member_port\", conninfo))/" \
        -e 's/\(backend_pid_str = \).*/\1pg_strdup(PQparameterStatus(conns[i].conn, "application_name"));/' \
        -e "s/\(pg_catalog.pg_isolation_test_session_is_blocked\)(.1, /bool_or(\1(pid, ARRAY(SELECT pid $backends = ANY(/" \
        -e "s/\"}')\"/\"}')))) IS TRUE $backends = \$1\"/" \
        "$sources/isolation/isolationtester.c" >isolationtester.c
    "${cc[@]}" -I"$sources/isolation" -o isolationtester isolationtester.c "$sources/isolation/specparse.c" "${libs[@]}"
}

wait_for() {
    for _ in {1..120}; do
        "$@" &>/dev/null && return
        sleep 1
    done
    echo "suites: timed out waiting for: $*; see the logs in $out" >&2
    return 1
}

stop_cluster() {
    local pid
    for pid in $(jobs -p | tac); do
        kill "$pid" || continue
        wait "$pid" || :
    done
    rm -rf "$data"
}

start_cluster() {
    export PGHOST=127.0.0.1 PGPORT=$member_port PGUSER=postgres PGPASSWORD=suites PGDATABASE=postgres
    data=$(mktemp -d -p /dev/shm)
    trap stop_cluster EXIT
    # A secret enables TLS. In `sync` mode, pgha would alter the tests' subscriptions.
    local secret=
    [ "$mode" != proxy ] || secret=$("$work/bin/pgha" secret new 2>/dev/null)
    PGHA_SECRET=$secret PGHA_PG_SUPERUSER_PASSWORD=$PGPASSWORD \
        "$work/bin/pgha" run --name db1 --data-dir "$data" --listen 127.0.0.1:7400 \
        --pg-bin-dir "$pg/bin" --disk-reserve 0 --agent-stall-ms 60000 --primary-hang-ms 600000 \
        --initial sync.mode=async --initial lease_ms=10000 --initial postgres.parameters.max_prepared_transactions=10 \
        --pg-parameters jit=off --pg-parameters work_mem=4MB --pg-parameters effective_cache_size=4GB \
        --pg-parameters shared_buffers=128MB &>member.log &
    wait_for psql -c "ALTER ROLE postgres PASSWORD '$verifier'"
    [ "$mode" != direct ] || return 0

    local flags=(--sslmode require)
    [ "$mode" != reconnect ] || flags=(--sslmode disable --test-reconnect)
    "$work/bin/pgha" proxy --keep-sessions --replay "${flags[@]}" --servers 127.0.0.1 --listen "127.0.0.1:$proxy_port" \
        --listen-read-only none --http-listen 127.0.0.1:8009 &>proxy.log &
    wait_for grep 'keeping sessions' proxy.log
    PGPORT=$proxy_port
    psql -c ''
}

# The following functions print "TEST<tab>RESULT" for each test.

# run_schedule DRIVER SCHEDULE [TEST...]
run_schedule() {
    local driver=$1 schedule=$2
    shift 2
    "$driver" --bindir="$pg/bin" --dlpath="$work/bin" --inputdir="$sources/$suite" --max-connections=4 \
        "${@:---schedule=$sources/$suite/$schedule}" &>suite.log || :
    sed -nE 's/^(test)? +([^ ]+) +\.\.\. (\w+).*/\2\t\3/p' suite.log
}

run_pytest() {
    (cd "$work/$suite" && "$work/venv/bin/python" -m pytest -v --tb=short --timeout 120 \
        -o console_output_style=classic -o cache_dir="$out/cache" "$@") &>suite.log || :
    sed -nE 's/^tests\/(.*::.*) (PASSED|FAILED|ERROR|SKIPPED|XFAIL|XPASS)\b.*/\1\t\2/p' suite.log
}

suite_regress() {
    run_schedule "$tools/regress/pg_regress" parallel_schedule "$@"
}

suite_isolation() {
    local directory=$tools/isolation
    [ "$mode" != reconnect ] || directory=$work/bin
    PGISOLATIONTIMEOUT=20 run_schedule "$directory/pg_isolation_regress" isolation_schedule "$@"
}

suite_pipeline() {
    local test trace result flags tests=("$@")
    [ $# -gt 0 ] || mapfile -t tests < <("$work/bin/libpq_pipeline" tests)
    for test in "${tests[@]}"; do
        trace=$sources/modules/libpq_pipeline/traces/$test.trace result=ok flags=(-r 700)
        [ ! -f "$trace" ] || flags+=(-t "$test.trace")
        timeout 120 "$work/bin/libpq_pipeline" "${flags[@]}" "$test" '' &>>suite.log || result=FAILED
        [ ! -f "$trace" ] || diff -u "$trace" "$test.trace" >>suite.log || result=FAILED
        printf '%s\t%s\n' "$test" "$result"
    done
}

suite_psycopg() {
    # Omits the tests that use external addresses, and those marked as slow or timing-dependent.
    local test omitted=()
    for test in test_connection{,_async}.py::test_{connect_error_multi_hosts,resolve_error_host} \
        test_dns test_conninfo_attempts; do
        omitted+=(--deselect "tests/$test")
    done
    run_pytest --test-dsn "host=$PGHOST port=$PGPORT user=$PGUSER dbname=$PGDATABASE" "${omitted[@]}" \
        -m 'not slow and not refcount and not timing' --ignore tests/crdb "$@"
}

suite_asyncpg() {
    # Omits the linters, and the tests that start a server of their own.
    run_pytest --ignore tests/test__sourcecode.py \
        --deselect=tests/test_connect.py::Test{ConnectionAttributes,GssAuthentication} "$@"
}

# Reports the tests that fail or are skipped only through the proxy, unless they are listed as
# expected. Without arguments, it also reports the tests that did not run.
compare() {
    local baseline=$work/results/$suite-direct/results.tsv test result pattern patterns status=0
    mapfile -t patterns < <(sed -n "s/^$suite //p" "$here"/expected-{proxy,"$mode"}.txt)
    while IFS=$'\t' read -r test result; do
        for pattern in "${patterns[@]}"; do
            # shellcheck disable=SC2053
            [[ $test != $pattern ]] || continue 2
        done
        echo "unexpected: $test $result"
        status=1
    done < <(grep -vxFf "$baseline" results.tsv | grep -vP '\t(ok|PASSED|XPASS|XFAIL)$')
    [ $# -gt 0 ] || diff <(cut -f1 "$baseline" | sort -u) <(cut -f1 results.tsv | sort -u) || status=1
    return $status
}

run() {
    suite=$1 mode=$2
    shift 2
    out=$work/results/$suite-$mode${1:+-partial}
    if [ "$mode" != direct ] && [ ! -s "$work/results/$suite-direct/results.tsv" ]; then
        echo "suites: no baseline; run '$0 $suite direct' first" >&2
        exit 2
    fi
    rm -rf "$out"
    mkdir "$out"
    cd "$out"
    start_cluster
    "suite_$suite" "$@" >results.tsv
    echo "$suite, $mode: $(cut -f2 results.tsv | sort | uniq -c | xargs); see $out"
    [ -s results.tsv ]
    [ "$mode" != direct ] || return 0
    curl -fsS http://127.0.0.1:8009/metrics | awk '/^pgha_proxy_sessions_.*total/ && $2' | tee metrics.txt
    compare "$@"
}

if [ "$*" = prepare ]; then
    fetch
    build
    install -d -o postgres "$work/results"
    chown -R postgres "$work"/{psycopg,asyncpg}
elif [[ ! "${1-} ${2-}" =~ ^(regress|isolation|pipeline|psycopg|asyncpg)\ (direct|proxy|reconnect)$ ]]; then
    echo "usage: $0 prepare" >&2
    echo "       $0 regress|isolation|pipeline|psycopg|asyncpg direct|proxy|reconnect [TEST...]" >&2
    exit 2
elif [ "$here" = "$work/bin" ]; then
    run "$@"
else
    # postgres may be unable to read the checkout. The namespace has only a loopback interface.
    install "${PGHA:-$here/../../target/debug/pgha}" "$work/bin/pgha"
    install "$self" "$here"/expected-*.txt "$work/bin"
    exec unshare --net sh -c 'ip link set lo up && exec "$@"' - \
        setpriv --reuid postgres --regid postgres --init-groups --reset-env \
        env SUITES_DIR="$work" "$work/bin/run.sh" "$@"
fi
