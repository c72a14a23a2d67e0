//! Members of an actor cluster in real processes, which a supervisor restarts, and the file that they leave for each other.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::Cluster;
use cluster_quic::{ClusterTransport, Config, DevCa};
use kit::hosts::{Host, Lan, ipv4};
use kit::process::{Process, child};
use kit::{Folder, LIMIT};

use crate::node::PORT;

/// Shorter than the default, for the time of the test.
const LEASE: Duration = Duration::from_secs(8);

/// Twice the time in which seeds found a cluster.
const FOUNDING: Duration = Duration::from_secs(10);

/// The manual's member. It prints how many members it lists, or what it waits for.
#[tokio::test]
#[ignore = "started by `Supervisor`"]
async fn member() {
    let var = |name| std::env::var(format!("MEMBER_{name}"));
    let Ok(ip) = var("IP") else { return };
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).init();
    let ca = DevCa::load(var("CERTS").unwrap()).unwrap().unwrap();
    let port = var("PORT").unwrap();
    let config = Config::builder("test").bind(format!("{ip}:{port}").parse().unwrap());
    // What a stock kernel grants.
    let config = config.socket_buffer(212_992);
    let node = ClusterTransport::bind(config.build().unwrap(), &ca.identity(&[ip]).unwrap());
    let system = ActorSystem::create("test", Default::default()).await.unwrap();
    let builder = Cluster::builder(&system, &node.unwrap()).lease(LEASE);
    let cluster = builder.join(var("SEEDS").unwrap().split_whitespace()).unwrap();
    let report = async {
        loop {
            match cluster.joined_within(Duration::ZERO).await {
                Ok(()) => println!("> {} members", cluster.snapshot().state.members.len()),
                Err(error) => println!("> {error}"),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        _ = cluster.removed() => std::process::exit(1),
        () = report => {}
    }
}

struct Member {
    process: Process,
    lines: Arc<Mutex<Vec<String>>>,
}

struct Supervisor {
    members: Vec<Member>,
    hosts: Vec<Host>,
    seeds: String,
    folder: Folder,
    /// The variables that name the folder of a host.
    variables: &'static [&'static str],
    _lan: Lan,
}

impl Supervisor {
    fn new(size: u16, seeds: u16, variables: &'static [&'static str]) -> Option<Self> {
        let (lan, folder) = (Lan::or_skip()?, Folder::new());
        DevCa::load_or_create(&*folder).unwrap();
        let seeds = Vec::from_iter((1..=seeds).map(|n| format!("{}:{PORT}", ipv4(n)))).join(" ");
        let hosts = (1..=size).map(|n| lan.host(n)).collect();
        let mut this = Self { members: Vec::new(), hosts, seeds, folder, variables, _lan: lan };
        for host in 0..this.hosts.len() {
            std::fs::create_dir(this.folder_of(host)).unwrap();
            this.members.push(this.start(host));
        }
        this.until_all_are_members();
        Some(this)
    }

    fn folder_of(&self, host: usize) -> PathBuf {
        self.folder.join(format!("host-{host}"))
    }

    /// Those whose names begin with `prefix`.
    fn files_of(&self, host: usize, prefix: &str) -> Vec<PathBuf> {
        let mut paths = vec![self.folder_of(host)];
        while let Some(folder) = paths.iter().position(|path| path.is_dir()) {
            let entries = std::fs::read_dir(paths.swap_remove(folder)).unwrap();
            paths.extend(entries.map(|entry| entry.unwrap().path()));
        }
        paths.retain(|path| path.file_name().unwrap().to_string_lossy().starts_with(prefix));
        paths
    }

    /// The system chooses the port of a member that is no seed.
    fn start(&self, host: usize) -> Member {
        self.start_at(host, if host < self.seeds.split(' ').count() { PORT } else { 0 })
    }

    fn start_at(&self, host: usize, port: u16) -> Member {
        let mut command = child("partitions::member");
        command
            .env_remove("STATE_DIRECTORY")
            .env_remove("XDG_STATE_HOME")
            // Nobody can write there, as in a container whose user has no home.
            .envs([("HOME", "/dev/null"), ("TMPDIR", "/dev/null")])
            .envs(self.variables.iter().map(|name| (name, self.folder_of(host))))
            .env("MEMBER_IP", ipv4(host as u16 + 1).to_string())
            .env("MEMBER_PORT", port.to_string())
            .env("MEMBER_SEEDS", &self.seeds)
            .env("MEMBER_CERTS", &*self.folder);
        let mut process = self.hosts[host].spawn(command.stdout(Stdio::piped()));
        let output = BufReader::new(process.0.stdout.take().unwrap());
        let lines = Arc::<Mutex<Vec<String>>>::default();
        let read = Arc::clone(&lines);
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).for_each(|it| read.lock().unwrap().push(it));
        });
        Member { process, lines }
    }

    fn restart(&mut self, host: usize) {
        self.members[host].process.kill();
        self.members[host] = self.start(host);
    }

    fn status(&self, host: usize) -> String {
        let lines = self.members[host].lines.lock().unwrap();
        lines.iter().rev().find_map(|line| line.strip_prefix("> ")).unwrap_or_default().into()
    }

    fn until(&mut self, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + 2 * LIMIT;
        while !condition(self) {
            let all = Vec::from_iter((0..self.hosts.len()).map(|host| self.status(host)));
            assert!(Instant::now() < deadline, "{all:#?}");
            for host in 0..self.hosts.len() {
                if self.members[host].process.0.try_wait().unwrap().is_some() {
                    self.restart(host);
                }
            }
            sleep(Duration::from_millis(50));
        }
    }

    fn until_all_are_members(&mut self) {
        let all = format!("{} members", self.hosts.len());
        self.until(|this| (0..this.hosts.len()).all(|host| this.status(host) == all));
    }

    /// Separates the first `few` hosts from the others, and checks that they restart and wait for those.
    fn partition(&mut self, few: usize) {
        let others = Vec::from_iter((few..self.hosts.len()).map(|host| ipv4(host as u16 + 1)));
        let rules = Vec::from_iter(others.iter().map(|ip| format!("ip saddr {ip} drop")));
        for host in &self.hosts[..few] {
            host.set_firewall(&Vec::from_iter(rules.iter().map(String::as_str)));
        }
        let names_all = |status: String| others.iter().all(|ip| status.contains(&ip.to_string()));
        let all_wait = |this: &Self| (0..few).all(|host| names_all(this.status(host)));
        self.until(all_wait);
        sleep(FOUNDING);
        self.until(all_wait);
    }

    fn heal(&mut self) {
        self.hosts.iter().for_each(|host| host.set_firewall(&[]));
        self.until_all_are_members();
        self.until(|this| (0..this.hosts.len()).all(|host| this.has_only_files_in_use(host)));
    }

    /// A member with a fixed port keeps an abstention file.
    fn has_only_files_in_use(&self, host: usize) -> bool {
        let in_use = usize::from(host < self.seeds.split(' ').count());
        ["", "abstention-"].iter().all(|prefix| self.files_of(host, prefix).len() == in_use)
    }
}

#[test]
fn two_of_three_seeds_wait_for_the_larger_side() {
    let Some(mut supervisor) = Supervisor::new(5, 3, &["HOME"]) else { return };
    supervisor.partition(2);
    let [file] = &supervisor.files_of(0, "member-")[..] else { panic!("one file") };
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    supervisor.heal();
}

#[test]
fn sole_seed_without_a_home_waits_also_if_its_file_is_damaged() {
    let Some(mut supervisor) = Supervisor::new(3, 1, &["TMPDIR"]) else { return };
    supervisor.partition(1);
    let file = supervisor.files_of(0, "member-").remove(0);
    std::fs::write(&file, b"").unwrap();
    supervisor.restart(0);
    sleep(FOUNDING);
    supervisor.until(|this| this.status(0).contains(file.to_str().unwrap()));
    supervisor.heal();
}

#[test]
fn cluster_comes_back_after_an_outage_although_most_members_get_new_ports() {
    let Some(mut supervisor) = Supervisor::new(3, 1, &["XDG_STATE_HOME"]) else { return };
    supervisor.hosts.iter().for_each(|host| host.set_firewall(&["meta l4proto udp drop"]));
    supervisor.until(|this| (0..3).all(|host| this.status(host).contains("not joined")));
    supervisor.heal();
}

#[test]
fn last_process_on_a_host_founds_again() {
    let Some(mut supervisor) = Supervisor::new(1, 1, &["STATE_DIRECTORY"]) else { return };
    let ports = [PORT + 1, PORT + 2];
    let others = ports.map(|port| supervisor.start_at(0, port));
    supervisor.until(|this| this.status(0) == "3 members");
    drop(others);
    supervisor.until(|this| !this.files_of(0, "member-").is_empty());
    supervisor.until(|this| this.status(0) == "1 members" && this.has_only_files_in_use(0));
}

#[test]
fn cluster_comes_back_when_a_host_dies_and_another_member_crashes() {
    let Some(mut supervisor) = Supervisor::new(3, 3, &["STATE_DIRECTORY"]) else { return };
    supervisor.until(|this| (0..3).all(|host| this.has_only_files_in_use(host)));
    supervisor.hosts[0].set_firewall(&["meta l4proto udp drop"]);
    supervisor.restart(1);
    supervisor.until(|this| (1..3).all(|host| this.status(host) == "2 members"));
    supervisor.heal();
}

#[test]
fn member_without_a_writable_folder_runs_and_warns() {
    let Some(supervisor) = Supervisor::new(1, 1, &[]) else { return };
    let lines = supervisor.members[0].lines.lock().unwrap();
    assert!(lines.iter().any(|it| it.contains("set STATE_DIRECTORY")), "{lines:#?}");
}
