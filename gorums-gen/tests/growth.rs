//! The plugin's work grows linearly with its input. Allocations stand in for time, because their number does
//! not depend on the machine. They are counted for the whole process, so this program has only one test.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::alloc::System;

use prost::Message;
use prost_types::compiler::{CodeGeneratorRequest, CodeGeneratorResponse};
use prost_types::{DescriptorProto, FileDescriptorProto};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Counts the allocations of a plugin run on packages that do not import one another.
fn allocations(packages: usize, parameter: &str) -> usize {
    let file = |number| FileDescriptorProto {
        name: Some(format!("p{number}.proto")),
        package: Some(format!("p{number}")),
        message_type: vec![DescriptorProto { name: Some("M".to_owned()), ..DescriptorProto::default() }],
        ..FileDescriptorProto::default()
    };
    let files: Vec<_> = (0..packages).map(file).collect();
    let request = CodeGeneratorRequest {
        file_to_generate: files.iter().map(|file| file.name().to_owned()).collect(),
        parameter: Some(parameter.to_owned()),
        proto_file: files,
        ..CodeGeneratorRequest::default()
    };
    let request = request.encode_to_vec();

    let region = Region::new(ALLOCATOR);
    let output = gorums_gen::plugin::run(&request);
    let allocations = region.change().allocations;

    assert_eq!(CodeGeneratorResponse::decode(output.response.as_slice()).unwrap().file.len(), packages);
    allocations
}

#[test]
fn descriptor_set_cost_is_independent_of_other_packages() {
    // The first run also initializes statics.
    allocations(1, "file_descriptor_set");

    let per_package =
        |packages| (allocations(packages, "file_descriptor_set") - allocations(packages, "")) / packages;
    let few = per_package(10);
    let many = per_package(80);
    assert!(many < 2 * few, "{few} allocations per package with 10 packages, but {many} with 80");
}
