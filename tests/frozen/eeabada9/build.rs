fn main() -> Result<(), gorums_gen::Error> {
    let _ = |descriptors: &[u8]| gorums_gen::configure().compile_fds(descriptors);
    gorums_gen::configure()
        .mocks(true)
        .mixed_service(".Lease")
        .codec(".Register.Sum", "gorums::Zstd<gorums::Prost>")
        .compile_protos(&["register.proto"], &["."])
}
