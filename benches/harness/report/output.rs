//! Where the files go.

use std::path::{Path, PathBuf};

/// Writes a file into `bench/` in cargo's target directory, and prints its path.
pub fn write_file(name: &str, text: &str) -> std::io::Result<()> {
    let dir = target_dir().join("bench");
    std::fs::create_dir_all(&dir)?;
    std::fs::write(dir.join(name), text)?;
    println!("Wrote {}", dir.join(name).display());
    Ok(())
}

/// Cargo's target directory: what this executable is in, down to which cargo puts its tag. The
/// environment does not have it if a configuration file moves it, nor a package its workspace's.
fn target_dir() -> PathBuf {
    let exe = std::env::current_exe().unwrap_or_default();
    let tagged = exe.ancestors().skip(1).find(|dir| dir.join("CACHEDIR.TAG").is_file());
    tagged.map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("target"), Path::to_path_buf)
}
