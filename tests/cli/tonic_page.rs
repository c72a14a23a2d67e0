//! `docs/tonic.md`, "Three nodes with a secret", as it is written there, on hosts of their own.

use std::fs::File;
use std::time::{Duration, Instant};

use kit::hosts::{Lan, ipv4};
use kit::process::child;
use kit::{Folder, LIMIT};

use crate::tool::run;

#[path = "../../examples/tonic_cluster.rs"]
mod example;

const PAGE: &str = include_str!("../../docs/tonic.md");
const SERVING: &str = "another node is Serving";

#[test]
#[ignore = "a process of `three_nodes_with_a_secret`"]
fn program() {
    example::main().unwrap();
}

#[test]
fn three_nodes_with_a_secret() {
    let Some(lan) = Lan::or_skip() else { return };
    let (ours, theirs) = (Folder::new(), Folder::new());
    let command = PAGE.lines().find_map(|line| line.strip_prefix("cluster-quic secret")).unwrap();
    for dir in [&ours, &theirs] {
        run(dir, &Vec::from_iter(["secret"].into_iter().chain(command.split_whitespace())))
            .expect(0);
    }
    let hosts = [1, 2, 3].map(|n| lan.host(n));
    let lines =
        Vec::from_iter(PAGE.lines().filter_map(|line| line.strip_suffix(" ./tonic_cluster")));
    let start = |n: usize, dir: &Folder| {
        let line = (1..=3).fold(lines[n].to_owned(), |line, n| {
            line.replace(&format!("10.0.0.{n}"), &ipv4(n).to_string())
        });
        let variables = line.split(' ').map(|pair| pair.split_once('=').unwrap());
        let output = File::create(dir.join(n.to_string())).unwrap();
        hosts[n]
            .spawn(child("tonic_page::program").envs(variables).current_dir(&**dir).stdout(output))
    };
    let prints = |n: usize, dir: &Folder, text: &str| {
        let (begin, output) = (Instant::now(), || dir.read(&n.to_string()));
        let before = output().matches(text).count();
        while output().matches(text).count() == before {
            assert!(begin.elapsed() < LIMIT, "no {text:?} in:\n{}", output());
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    let mut nodes = [0, 1, 2].map(|n| start(n, &ours));
    (0..3).for_each(|n| prints(n, &ours, SERVING));

    nodes[2].kill();
    let _stranger = start(2, &theirs);
    prints(2, &theirs, "wrong cluster secret");
    (0..2).for_each(|n| prints(n, &ours, SERVING));
    assert!(!theirs.read("2").contains(SERVING));
}
