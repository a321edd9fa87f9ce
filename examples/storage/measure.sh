#!/usr/bin/env bash
# Measures three nodes with default options, on Linux, with their data in $TMPDIR. $STORAGE names another build.
#
#     measure.sh overload [SECONDS [READS]]   three rounds at twice the peak rate, READS % reads; fails under 0.8 of the peak
#     measure.sh copies MIB VALUE_BYTES       a restore, a backup and a join of so much data
set -euo pipefail
if [ -z "${STORAGE:-}" ]; then
    cd "$(dirname "$0")/../.."
    cargo build --release --locked -p storage
    STORAGE=${CARGO_TARGET_DIR:-target}/release/storage
fi
data=$(mktemp -d) nodes=()
trap 'jobs -p | xargs -r kill; wait; rm -r "$data"' EXIT
address() { echo "127.0.0.1:$((${PORT:-7400} + $1))"; }
STORAGE_NODES=1=$(address 1),2=$(address 2),3=$(address 3)
export STORAGE_NODES

start() { # id
    (($1 > 3)) || [ -e "$data/$1" ] || "$STORAGE" init --data "$data/$1" >/dev/null
    "$STORAGE" serve -q --id "$1" --listen "$(address "$1")" --data "$data/$1" >"$data/$1.out" &
    nodes+=($!)
    until [ -s "$data/$1.out" ]; do kill -0 $!; sleep 0.1; done
}

# Prints the successes per second. The report goes to stderr.
bench() { # options
    { "$STORAGE" bench "$@" || true; } | awk '{ print | "cat >&2" } $2 ~ /\/s$/ { sum += $2 } END { print sum + 0 }'
}

# The speed of a machine drifts. So each round is compared with the peak just before and after it, and the median of three counts.
overload() {
    local seconds=${1:-120} reads=${2:-50} best=0 clients count rate before after peak percents=()
    for count in 64 256 1024 4096; do
        rate=$(bench --reads "$reads" --clients $count --duration 5s 2>/dev/null)
        echo "$count at a time: $rate/s"
        ((rate <= best)) || best=$rate clients=$count
    done
    # The best of four samples is too high by its noise, so it only chooses the number of clients.
    control() { bench --reads "$reads" --clients "$clients" --duration $(((seconds + 3) / 4))s 2>/dev/null; }
    after=$(control)
    for _ in 1 2 3; do
        before=$after
        rate=$(bench --reads "$reads" --rate $((2 * before)) --duration "$seconds")
        after=$(control)
        peak=$(((before + after) / 2))
        percents+=($((100 * rate / peak)))
        echo "$((2 * before))/s started for $seconds s: $rate/s succeeded, ${percents[-1]} % of the peak of $before/s and $after/s"
    done
    local median
    median=$(printf '%s\n' "${percents[@]}" | sort -n | sed -n 2p)
    ((median < 150)) || { echo "that was not the peak: repeat it on an idle machine" >&2; exit 2; }
    ((median >= 80))
}

of_nodes() { for node in "${nodes[@]}"; do cat "/proc/$node/$1"; done; }
cpu_ms() { of_nodes stat | awk -v hz="$(getconf CLK_TCK)" '{ sum += $14 + $15 } END { printf "%d", sum * 1000 / hz }'; }
read_mib() { of_nodes io | awk '/^rchar/ { sum += $2 } END { printf "%d", sum / 2^20 }'; }

# CPU time and reads are those of all nodes together; memory is the peak of the largest one.
step() { # a command of the program
    local cpu read
    cpu=$(cpu_ms) read=$(read_mib)
    for node in "${nodes[@]}"; do echo 5 >"/proc/$node/clear_refs"; done
    command time -o "$data/time" -f '%e %U %S %M' "$STORAGE" "$@" >&2
    awk -v step="$1" -v cpu=$(($(cpu_ms) - cpu)) -v read=$(($(read_mib) - read)) \
        -v memory="$(of_nodes status | awk '/^VmHWM/ { print $2 }' | sort -n | tail -1)" '{
        printf "%-7s %6.1f s; client: %5.1f s of CPU, %3d MiB; nodes: %5.1f s of CPU, %3d MiB, read %d MiB\n",
            step, $1, $2 + $3, $4 / 1024, cpu / 1000, memory / 1024, read }' "$data/time"
}

copies() {
    # The fastest way to fill a store is a backup: see src/backup/file.rs.
    perl -MDigest::SHA -e '
        my ($keys, $length, $hash) = (@ARGV, Digest::SHA->new(256));
        sub out { print @_; $hash->add(@_) }
        out "gorums storage backup\n", pack "N", 1;
        out pack "(N/a*)2", sprintf("%010d", $_), "x" x $length for 1 .. $keys;
        out pack "N", 0xffffffff;
        print $hash->digest' $((($1 << 20) / $2)) "$2" >"$data/in"
    step restore "$data/in"
    step backup "$data/out"
    cmp "$data/in" "$data/out"
    rm "$data/in" "$data/out"
    start 4
    step join "4=$(address 4)"
    "$STORAGE" status >&2
    du -m "$data"/? >&2
}

case ${1:-}:$# in
overload:[123] | copies:3) ;;
*) echo "usage: $0 overload [SECONDS [READS]] | copies MIB VALUE_BYTES" >&2; exit 2 ;;
esac
for id in 1 2 3; do start $id; done
"$STORAGE" --timeout 20s --read-quorum all scan
"$@"
