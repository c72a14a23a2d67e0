//! No error, log line, event or `Debug` output contains key material.

use std::fs;
use std::time::Duration;

use cluster_quic::{ClusterTransport, Config, DevCa, Event, Identity, IdentityFiles};
use kit::keys::{assert_hidden, damaged};
use kit::{Folder, Log};

fn both(error: impl std::error::Error) -> String {
    format!("{error} {error:?}")
}

#[test]
fn a_damaged_key_is_not_quoted_in_any_slot() {
    let ca = DevCa::new("secrets").unwrap();
    let issued = ca.issue(&["localhost"]).unwrap();
    for text in damaged(&issued.key) {
        for slot in 0..3 {
            let mut pem = [&issued.chain, &issued.key, ca.certificate()].map(str::as_bytes);
            pem[slot] = text.as_bytes();
            let loaded = Identity::from_pem(pem[0], pem[1], pem[2]);
            assert!(slot == 1 || loaded.is_err());
            assert_hidden(
                &issued.key,
                &loaded.map_or_else(both, |one| format!("{one:?} {:?}", one.warnings())),
            );
        }
    }
}

#[test]
fn a_key_in_place_of_a_path_or_a_name_is_not_quoted() {
    let (ca, dir) = (DevCa::new("secrets").unwrap(), Folder::new());
    let key = ca.issue(&["localhost"]).unwrap().key;
    for text in damaged(&key).iter().chain([&key]) {
        let files = IdentityFiles::new(text, text, text);
        let printed = [
            format!("{files:?}"),
            both(files.load().unwrap_err()),
            both(Identity::from_pem_files(text, text, text).unwrap_err()),
            both(DevCa::new(text).unwrap_err()),
            both(ca.issue(&[text]).unwrap_err()),
            both(ca.write_to(&*dir, text, &["localhost"]).unwrap_err()),
            both(ca.write_to(dir.join(text), "node", &["localhost"]).unwrap_err()),
        ];
        assert_hidden(&key, &printed.join("\n"));
    }
}

#[test]
fn a_damaged_key_of_a_development_ca_is_not_quoted() {
    for file in ["ca-key.pem", "ca.pem"] {
        let dir = Folder::new();
        DevCa::load_or_create(&*dir).unwrap();
        let key = fs::read_to_string(dir.join("ca-key.pem")).unwrap();
        for text in damaged(&key) {
            fs::write(dir.join(file), text).unwrap();
            assert_hidden(&key, &DevCa::load(&*dir).map_or_else(both, |ca| format!("{ca:?}")));
        }
    }
}

#[tokio::test]
async fn a_reload_names_the_damage_and_not_the_key() {
    let (log, _guard) = Log::begin(tracing::Level::TRACE);
    let dir = Folder::new();
    let paths = DevCa::new("secrets").unwrap().write_to(&*dir, "a", &["127.0.0.1"]).unwrap();
    let files = IdentityFiles::new(paths.certificate, &paths.private_key, paths.ca);
    let config = Config::builder("sys").build().unwrap();
    let node = ClusterTransport::bind(config, &files.load().unwrap()).unwrap();
    let key = fs::read_to_string(&paths.private_key).unwrap();
    fs::write(&paths.private_key, key.replacen("KEY-----", "KEY", 1)).unwrap();
    let mut events = node.events();
    let _watch = node.watch_identity(files, Duration::from_millis(10));
    let reason = loop {
        if let Event::IdentityRejected { reason, .. } = events.recv().await.unwrap() {
            break reason;
        }
    };
    for text in [reason, log.text()] {
        assert_hidden(&key, &text);
        assert!(text.contains("five dashes"), "{text}");
    }
}
