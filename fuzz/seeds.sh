#!/usr/bin/env bash
# Makes the seeds of each target, in corpus/, from the recorded messages and with OpenSSL.
set -euo pipefail
cd "$(dirname "$0")"
recorded=../gorums-core/tests/behaviour/vectors/recorded.txt
mkdir -p corpus/envelope corpus/stream corpus/lean corpus/keys

# Writes hexadecimal digits as bytes.
unhex() {
    printf '%b' "$(sed 's/../\\x&/g')"
}

# The one message that is too long to be a seed is written with a `*`.
messages=$(awk '$1 == "prefix" { prefix = $2 } $1 == "bytes" && !/\*/ { print prefix, $2 }' "$recorded")
number=0
while read -r prefix message; do
    number=$((number + 1))
    printf %s "$message" | unhex > "$(printf 'corpus/envelope/recorded-%02d' "$number")"
    # Two cuts, of 3 and 16 bytes.
    printf %s "020310$prefix$message" | unhex > "$(printf 'corpus/stream/recorded-%02d' "$number")"
    # The same cuts; then the announcement, headers, the message as data, and credit.
    printf '020310%s%s%06xf60000000001%s%s' 000006040000000000f607676f7231 00000101040000000188 \
        $((5 + ${#message} / 2)) "$prefix$message" 000004f7000000000100200000 |
        unhex > "$(printf 'corpus/lean/recorded-%02d' "$number")"
done <<< "$messages"
# Everything in one stream, in pieces of 100 bytes, and a message with a deadline.
printf %s "0164$(tr -d ' \n' <<< "$messages")" | unhex > corpus/stream/recorded-all
printf '\x08\x01\x12\x03a.b\x22\x15\x0a\x0cgrpc-timeout\x12\x055000m\x2a\x01x' > corpus/envelope/deadline

# Each kind of key: alone, as a public key and in a certificate, in both encodings, and as one file with its certificate.
for kind in ed25519 "ec -pkeyopt ec_paramgen_curve:P-256" rsa:2048; do
    seed=corpus/keys/${kind%%[ :]*}
    # shellcheck disable=SC2086 # the kind may have options
    openssl req -x509 -newkey $kind -nodes -subj /CN=seed -keyout "$seed.key" -out "$seed.pem" 2>/dev/null
    openssl pkey -in "$seed.key" -outform der -out "$seed.key.der"
    openssl pkey -in "$seed.key" -pubout -out "$seed.pub"
    openssl pkey -in "$seed.key" -pubout -outform der -out "$seed.pub.der"
    openssl x509 -in "$seed.pem" -outform der -out "$seed.der"
    cat "$seed.pem" "$seed.key" > "$seed.both"
done
