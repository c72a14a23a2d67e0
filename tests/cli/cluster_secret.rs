//! The command `secret`, and the other commands with a secret in place of certificates.

use std::time::{Duration, Instant};

use cluster_quic::ClusterSecret;
use kit::{Folder, LIMIT};

use crate::process::Running;
use crate::tool::{command, run};

fn generate(dir: &Folder, file: &str) -> String {
    assert_eq!(run(dir, &["secret", "--out", file]).expect(0).out, "");
    dir.read(file).trim().to_owned()
}

#[test]
fn new_secret_is_private_and_replaces_none() {
    use std::os::unix::fs::PermissionsExt;
    let dir = Folder::new();
    let secret = generate(&dir, "secret");
    assert_eq!(dir.join("secret").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    run(&dir, &["secret", "--out", "secret"]).expect(1);
    assert_eq!(dir.read("secret").trim(), secret);
    let printed: ClusterSecret = run(&dir, &["secret"]).expect(0).out.parse().unwrap();
    assert_ne!(printed, secret.parse().unwrap());
}

#[test]
fn commands_take_it_from_a_file_the_settings_or_the_environment() {
    let dir = Folder::new();
    let (secret, _) = (generate(&dir, "secret"), generate(&dir, "other"));
    dir.write("text.toml", format!("secret = \"{secret}\""));
    dir.write("path.toml", "secret_file = \"secret\"");
    let (node, address) =
        Running::node(&dir, &["--secret-file", "secret", "--listen", "127.0.0.1:0"]);
    let mut printed = String::new();
    for source in
        [["--secret-file", "secret"], ["--config", "text.toml"], ["--config", "path.toml"]]
    {
        for command in [&["ping", &address][..], &["list", &address], &["certs", "check"]] {
            printed += &run(&dir, &[command, &source].concat()).expect(0).to_string();
        }
    }
    let from_environment =
        command(&dir, &["ping", &address]).env("CLUSTER_QUIC_SECRET", &secret).output();
    assert!(from_environment.unwrap().status.success());
    run(&dir, &["ping", &address, "--secret-file", "other"])
        .expect(1)
        .says(&["wrong cluster secret"]);

    dir.write("password", "hunter2");
    run(&dir, &["ping", &address, "--secret-file", "password"])
        .expect(1)
        .says(&["cluster-quic secret"]);
    dir.write("unquoted.toml", format!("secret = {secret}"));
    let joined = format!("--secret={secret}");
    for args in [
        &["--secret-file", &secret][..],
        &["--secret", &secret],
        &[&joined],
        &[&secret],
        &["--config", "unquoted.toml"],
    ] {
        printed += &run(&dir, &[&["ping", &address], args].concat()).expect(2).to_string();
    }
    assert!(!(printed + &node.out() + &node.err()).contains(&secret[10..30]));
}

#[test]
fn node_takes_a_changed_file() {
    let dir = Folder::new();
    let (_, new) = (generate(&dir, "secret"), generate(&dir, "new"));
    let (_node, address) =
        Running::node(&dir, &["--secret-file", "secret", "--listen", "127.0.0.1:0"]);
    dir.write("secret", new);
    let begin = Instant::now();
    while run(&dir, &["ping", &address, "--secret-file", "new"]).code != Some(0) {
        assert!(begin.elapsed() < LIMIT);
        std::thread::sleep(Duration::from_millis(500));
    }
}

#[test]
fn check_flags_a_secret_that_others_can_read() {
    use std::os::unix::fs::PermissionsExt;
    let dir = Folder::new();
    dir.write("text.toml", format!("secret = \"{}\"", generate(&dir, "secret")));
    assert!(!run(&dir, &["certs", "check", "--secret-file", "secret"]).out.contains("chmod"));
    for (option, file) in [("--secret-file", "secret"), ("--config", "text.toml")] {
        std::fs::set_permissions(dir.join(file), PermissionsExt::from_mode(0o666)).unwrap();
        run(&dir, &["certs", "check", option, file]).says(&["mode 0666", "chmod 600"]);
    }
}

#[test]
fn ca_of_a_secret_is_printed() {
    let dir = Folder::new();
    let bundle = generate(&dir, "secret").parse::<ClusterSecret>().unwrap().ca_bundle().unwrap();
    assert_eq!(run(&dir, &["secret", "--ca-of", "secret"]).expect(0).out, bundle);
}

#[test]
fn error_in_the_settings_that_the_manual_teaches_holds_no_secret() {
    let dir = Folder::new();
    let secret = generate(&dir, "secret");
    let text = format!("secret_file = {:?}\nretension = \"1s\"", dir.join("secret"));
    let error = toml::from_str::<cluster_quic::Settings>(&text).unwrap_err();
    assert!(!format!("{error} {error:?}").contains(&secret));
    dir.write("inline.toml", format!("secret = \"{secret}\"\nretension = \"1s\""));
    let printed = run(&dir, &["certs", "check", "--config", "inline.toml"]).expect(2);
    assert!(!printed.to_string().contains(&secret));
}
