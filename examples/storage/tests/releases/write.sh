#!/usr/bin/env bash
# Writes the data directories and a backup of a release, for tests/program/releases.rs: write.sh STORAGE_BINARY RELEASE
set -euo pipefail
storage=$1 out=$(dirname "$0")/$2 data=$(mktemp -d)
trap 'jobs -p | xargs -r kill; rm -r "$data"' EXIT
export STORAGE_NODES=1=127.0.0.1:24701,2=127.0.0.1:24702,3=127.0.0.1:24703 STORAGE_TIMEOUT=20s

for end in stopped:TERM killed:KILL; do
    name=${end%:*} signal=${end#*:} pids=()
    for id in 1 2 3 4; do
        ((id > 3)) || "$storage" init --data "$data/$name/$id"
        "$storage" serve -q --id $id --listen 127.0.0.1:2470$id --data "$data/$name/$id" >"$data/$name$id" &
        pids[id]=$!
        until [ -s "$data/$name$id" ]; do kill -0 $!; sleep 0.1; done
    done
    "$storage" -e "put color red; put empty ''; put gone soon; put grüße 'a b'; replace 3 4=127.0.0.1:24704"
    "$storage" --read-quorum all get color
    kill "-$signal" "${pids[3]}" "${pids[4]}"
    wait "${pids[3]}" "${pids[4]}" || true
    # Node 4 misses these, and the others keep hints.
    "$storage" -e 'put color blue; delete gone; put late yes'
    mkdir -p "$out"
    "$storage" backup "$out/backup"
    kill "-$signal" "${pids[1]}" "${pids[2]}"
    wait
    for id in 1 2 4; do
        mkdir -p "$out/$name/$id"
        gzip -9n <"$data/$name/$id/storage.redb" >"$out/$name/$id/storage.redb.gz"
    done
done
