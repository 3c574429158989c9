//! Speeds up linking in debug builds, where it takes half the time of a rebuild.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let has_value = |name, expected| std::env::var(name).is_ok_and(|value| value == expected);
    if has_value("PROFILE", "debug") && has_value("CARGO_CFG_TARGET_OS", "linux") {
        // Skip merging strings, hashing the output and searching for unused sections.
        println!("cargo::rustc-link-arg-bins=-Wl,-O0,--build-id=none,--no-gc-sections");
    }
}
