#!/usr/bin/env bash
# Builds the image from this checkout, gives it its tags and prints them. Arguments go to `docker build`.
#
#   pgha/postgres:0.4.0-postgres15     pgha 0.4.0 with PostgreSQL 15. Only this tag always is the same version of both
#   pgha/postgres:latest-postgres15    the newest pgha with PostgreSQL 15
#   pgha/postgres:latest               the newest pgha with the PostgreSQL of Debian; also without a tag
#
# IMAGE=postgres-extended adds extensions, PG_MAJOR=17 takes another version of PostgreSQL, BASE=debian:trixie-slim another release of
# Debian, and REPOSITORY=HOST/TEAM stands in the place of `pgha`.
set -euo pipefail
cd "$(dirname "$0")/../.."

image=${IMAGE:-postgres}
repository=${REPOSITORY:-pgha}
default=$(sed -n 's/^ARG PG_MAJOR=//p' deploy/docker/Dockerfile | head -1)
major=${PG_MAJOR:-$default}
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)

tags=("$version-postgres$major" "latest-postgres$major")
[ "$major" != "$default" ] || tags+=(latest)
tags=("${tags[@]/#/$repository/$image:}")
docker buildx build --load "${tags[@]/#/--tag=}" --build-arg "IMAGE=$image" --build-arg "PG_MAJOR=$major" \
    --build-arg "VERSION=$version" ${BASE:+--build-arg "BASE=$BASE"} --file deploy/docker/Dockerfile "${@:-.}" >&2
printf '%s\n' "${tags[@]}"
