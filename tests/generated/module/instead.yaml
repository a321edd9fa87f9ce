# gorums in place of protoc-gen-prost, with the options that it has taken over.
version: v2
inputs:
  - directory: proto
plugins:
  - local: protoc-gen-gorums
    out: src/generated
    opt:
      - flat_output_dir=false
      - grpc_service=acme.admin.v1.Admin
      - enable_type_names
      - file_descriptor_set
      - skip_debug=.acme.store.v1.Item
  - local: protoc-gen-prost-serde
    out: src/generated
  - local: protoc-gen-tonic
    out: src/generated
  - local: protoc-gen-prost-crate
    out: src/generated
    opt: no_features
    strategy: all
