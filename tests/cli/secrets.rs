//! The CLI prints no key material.

use cluster_quic::DevCa;
use kit::Folder;
use kit::keys::{assert_hidden, damaged};

use crate::tool::run;

#[test]
fn a_key_is_not_quoted_from_a_file_or_from_the_command_line() {
    let dir = Folder::new();
    DevCa::new("secrets").unwrap().write_to(dir.join("certs"), "a", &["localhost"]).unwrap();
    let key = dir.read("certs/a-key.pem");
    for text in damaged(&key) {
        dir.write("certs/a-key.pem", &text);
        let option = format!("--key={text}");
        let commands: [(&[&str], i32); 5] = [
            (&["certs", "check"], 1),
            (&["certs", "check", "--json"], 1),
            (&["certs", "show", "certs/a-key.pem"], 1),
            (&["certs", "show", &text], 2),
            (&["certs", "check", "--cert=certs/a.pem", "--ca=certs/ca.pem", &option], 2),
        ];
        for (args, code) in commands {
            // Some of these forms are readable.
            let ran = run(&dir, args);
            assert_hidden(&key, &if code == 2 { ran.expect(2) } else { ran }.to_string());
        }
    }
}
