fn main() -> Result<(), gorums_gen::Error> {
    gorums_gen::configure().compile_protos(&["replica.proto"], &["."])
}
