version: v2
inputs:
  - directory: proto
plugins:
  - local: protoc-gen-gorums
    out: src/generated
    strategy: all
