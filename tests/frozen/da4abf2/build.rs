fn main() -> Result<(), gorums_gen::Error> {
    gorums_gen::configure().mocks(true).compile_protos(&["register.proto"], &["."])
}
