//! Compiles the `.proto` files to Rust. The compiler is a library, so `protoc` need not be
//! installed.

use std::path::PathBuf;

/// The folder for users to copy, which is the import path, and its files.
const FOLDER: &str = "proto";
const FILES: [&str; 4] = [
    "holm/v1/database.proto",
    "holm/v1/error.proto",
    "holm/v1/admin.proto",
    "holm/v1/cluster.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed={FOLDER}");
    let descriptors = protox::compile(FILES, [FOLDER])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // For the reflection service.
    let encoded = protox::prost::Message::encode_to_vec(&descriptors);
    std::fs::write(out.join("descriptors.bin"), encoded)?;
    let mut config = tonic_prost_build::Config::new();
    config.enable_type_names();
    tonic_prost_build::configure()
        // Keys and values are slices of the message they came in, not copies.
        .bytes(".")
        .codec_path("crate::codec::Fitted")
        .build_transport(false)
        .compile_fds_with_config(descriptors, config)?;
    Ok(())
}
