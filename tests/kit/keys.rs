//! Damages a private key as shells and configuration files do, and finds its pieces in a text.

/// The key's base64 text, on one line.
fn body(key: &str) -> String {
    key.lines().filter(|line| !line.starts_with('-')).collect()
}

/// Damaged forms of a PEM key.
pub fn damaged(key: &str) -> Vec<String> {
    let key = key.trim_end();
    let one_line = key.replace('\n', " ");
    vec![
        key.replace('\n', ""),
        key.replace('\n', "\\n"),
        key.replace('\n', "\\r\\n"),
        format!("\"{one_line}\""),
        format!("{one_line}\n{}", one_line.replacen("BEGIN", "END", 1)),
        one_line.replacen("KEY-----", "KEY", 1),
        key.replacen("KEY-----", "KEY", 1) + "\n-----END PRIVATE KEY-----",
        // Some parsers take the lines before an empty one for headers.
        key.replace("\n-----END", "\n\n!\n-----END"),
        key.replace("PRIVATE KEY", "CERTIFICATE"),
        body(key),
        one_line,
    ]
}

/// Panics if `text` has 10 consecutive characters of the key, as text or as a list of bytes.
#[track_caller]
pub fn assert_hidden(key: &str, text: &str) {
    let body = body(key);
    for piece in body.as_bytes().windows(10) {
        let list = format!("{piece:?}");
        let forms = [std::str::from_utf8(piece).unwrap(), list.trim_matches(['[', ']'])];
        assert!(!forms.iter().any(|form| text.contains(form)), "key material in: {text}");
    }
}
