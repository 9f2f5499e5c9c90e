#!/bin/sh
# Barman's pre_archive_script. PostgreSQL finds the latest timeline by trying one number after the other, and Barman
# receives no history file for a number that a promotion skipped. This adds those files.
set -eu
case $BARMAN_FILE in *.history) ;; *) exit 0 ;; esac
directory=${BARMAN_FILE%/*}
timeline=$((0x$(basename "$BARMAN_FILE" .history)))
parent=$(awk '/^[0-9]/ { last = $1 } END { print last }' "$BARMAN_FILE")
for skipped in $(seq $((parent + 1)) $((timeline - 1))); do
    name=$(printf %08X.history "$skipped")
    if [ ! -e "$directory/$name" ] && [ ! -e "$directory/../wals/$name" ]; then
        cp "$BARMAN_FILE" "$directory/$name.tmp"
        mv "$directory/$name.tmp" "$directory/$name"
    fi
done
