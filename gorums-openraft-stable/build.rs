//! Selects the code for stable openraft in the source that this package shares with `gorums-openraft`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(stable_openraft)");
    println!("cargo::rustc-cfg=stable_openraft");
}
