#!/bin/sh
# Generates the stubs in src/generated. Needs protoc and protoc-gen-gorums on the PATH.
set -eu
cd "$(dirname "$0")"

mkdir -p src/generated
protoc-gen-gorums --print-proto proto/gorums.proto
protoc -I proto --gorums_out=src/generated proto/greeter.proto
