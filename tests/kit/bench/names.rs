//! Names of cases.

/// `64B`, `1KiB`, `1MiB`.
pub fn size(bytes: usize) -> String {
    match bytes {
        0..1024 => format!("{bytes}B"),
        1024..1_048_576 => format!("{}KiB", bytes / 1024),
        _ => format!("{}MiB", bytes / 1024 / 1024),
    }
}

/// `what/1KiB`.
pub fn named(case: &str, payload: usize) -> String {
    format!("{case}/{}", size(payload))
}
