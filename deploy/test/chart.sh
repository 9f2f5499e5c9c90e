#!/usr/bin/env bash
# Checks the Helm chart and the plain manifests without a cluster, in seconds. It needs helm (`micromamba create -p /opt/k8s
# -c conda-forge kubernetes-helm`) and, in PYTHON, the schemas of Kubernetes (`pip install kubernetes-validate`).
set -euo pipefail
cd "$(dirname "$0")/.."
PATH=$PATH:/opt/k8s/bin
python=${PYTHON:-python3}
files=$(mktemp -d)
trap 'rm -rf "$files"' EXIT

fail() {
    echo "FAILED: $*" >&2
    exit 1
}
validate() {
    "$python" -m kubernetes_validate --strict --quiet --no-warn --kubernetes-version "$1" "$2" || fail "$2 for Kubernetes $1"
}
refused() {
    local what=$1 output
    shift
    ! output=$(helm template db chart "$@" 2>&1) || fail "$* is accepted"
    grep -qF -- "$what" <<<"$output" || fail "$* is refused without \"$what\": $output"
}

for values in test/kubernetes/values/*.yaml; do
    helm lint --quiet --strict chart --values "$values" || fail "$values"
    rendered=$files/$(basename "$values")
    helm template db chart --values "$values" >"$rendered"
    for version in 1.25 1.37; do validate "$version" "$rendered"; done
done
for file in kubernetes/*.yaml; do validate 1.37 "$file"; done
"$python" test/kubernetes/same.py kubernetes/postgres.yaml "$files/default.yaml" || fail "the manifests differ from the chart"

refused "additional properties 'pgpool' not allowed" --set pgpool.replicas=1
refused "pooler.port: 5432 is the port of the service itself" --set pooler.enabled=true,pooler.mode=session,pooler.port=5432
refused "move the rule to postgres.hba" --set-json 'settings={"postgres.hba.10": "host all all all md5"}'
refused "pooler.mode is missing" --set pooler.enabled=true
refused "at '/postgres/replicas'" --set postgres.replicas=0
refused "tls.dnsNames is missing" --set tls.issuerRef.name=letsencrypt
refused "at '/pod/spec" --set-json 'pod.spec.containers=[]'
echo "the chart works"
