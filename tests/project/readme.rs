//! The README's two programs, run as it says.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use kit::Folder;
use kit::process::Process;

/// The code of an example, without the comment at its top.
fn example(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("examples/{name}.rs"));
    let source = std::fs::read_to_string(path).unwrap();
    source.lines().skip_while(|line| line.starts_with("//!")).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_readme_shows_the_examples_as_they_are() {
    let readme = include_str!("../../README.md");
    for name in ["receive", "send"] {
        assert!(readme.contains(example(name).trim()), "examples/{name}.rs differs");
    }
}

/// Follows the page: appends each block of Rust, and applies the diff.
#[test]
fn tutorial_builds_its_example() {
    let page = include_str!("../../docs/tutorial.md");
    let blocks = |fence| page.split(fence).skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let mut code = blocks("```rust\n").collect::<Vec<_>>().join("\n");
    for hunk in blocks("```diff\n").flat_map(|diff| diff.split("\n\n")) {
        let without = |sign| {
            let lines = hunk.lines().filter(|line| !line.starts_with(sign));
            lines.map(|line| &line[1..]).collect::<Vec<_>>().join("\n")
        };
        code = code.replace(&without('+'), &without('-'));
    }
    assert_eq!(code.trim(), example("tutorial").trim());
}

#[test]
fn the_page_about_testing_shows_a_test_that_runs() {
    let page = include_str!("../../docs/testing.md");
    for test in
        [include_str!("../simulation/example.rs"), include_str!("../simulation/entity_example.rs")]
    {
        assert!(page.contains(test), "the page lacks this test of tests/simulation:\n{test}");
    }
}

/// Cargo does not discover them, so it would never compile one that is not listed.
#[test]
fn every_example_and_benchmark_is_in_its_manifest() {
    for folder in ["examples", "benches"] {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
        let manifest = std::fs::read_to_string(folder.join("Cargo.toml")).unwrap();
        for path in folder.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
            if path.extension().is_some_and(|e| e == "rs") || path.join("main.rs").exists() {
                let name = path.file_stem().unwrap().display();
                assert!(manifest.contains(&format!("name = \"{name}\"")), "{name} is not listed");
            }
        }
    }
}

/// An example in `folder`, built as this test was.
fn start(name: &str, folder: &Path) -> Process {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--quiet", "--profile", "test", "--example", name]);
    // Another profile or other features would build the dependencies again.
    cargo.args(cfg!(feature = "cli").then_some("--all-features"));
    // So would the variables that Cargo has set for this test, because the build script of `ring` watches them.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| {
            name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
        }) {
            cargo.env_remove(name);
        }
    }
    cargo.arg("--manifest-path").arg(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"));
    let built = cargo
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(built.status.success(), "{name} does not build");
    let messages =
        serde_json::Deserializer::from_slice(&built.stdout).into_iter::<serde_json::Value>();
    let example = messages.map(Result::unwrap).find(|message| message["target"]["name"] == name);
    let mut program = Command::new(example.unwrap()["executable"].as_str().unwrap());
    Process(program.current_dir(folder).stdout(Stdio::piped()).spawn().unwrap())
}

#[test]
fn the_two_programs_talk_to_each_other() {
    let folder = Folder::new();
    let mut receiver = start("receive", &folder);
    let mut printed = BufReader::new(receiver.0.stdout.take().unwrap()).lines();
    let first = printed.next().unwrap().unwrap();
    assert_eq!(first, "listening at akka.quic://demo@127.0.0.1:4401");
    let mut sender = start("send", &folder);
    let mut answer = String::new();
    sender.0.stdout.take().unwrap().read_to_string(&mut answer).unwrap();
    assert_eq!(answer, "Twice 21 is 42.\n");
    assert!(sender.0.wait().unwrap().success());
    // Lanes have no order among each other.
    let mut received: Vec<_> = printed.take(2).map(Result::unwrap).collect();
    received.sort();
    assert_eq!(received, ["Ada says hello", "the sender's load is 0.7"]);
}
