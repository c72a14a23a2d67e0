//! [Members](crate::member) on the hosts of a [`Site`].

use std::collections::{HashMap, HashSet};
use std::io::{BufRead, BufReader, Write as _};
use std::ops::{Deref, DerefMut};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use kit::process::Process;
use kit::site::{SEED_NAME, Site};

use crate::node::PORT;

/// What the processes have printed. Each is known by its incarnation.
#[derive(Default)]
pub(crate) struct Log {
    members: HashMap<String, String>,
    accepted: HashSet<String>,
    lost: HashSet<String>,
    handled: HashMap<String, u32>,
    /// The pairs of sender and receiver with a handled tell.
    heard: HashSet<(String, String)>,
    killed: Vec<String>,
    pub(crate) events: Vec<String>,
}

struct Member {
    process: Process,
    incarnation: String,
    reader: JoinHandle<()>,
}

pub(crate) struct Cluster {
    pub(crate) log: Arc<Mutex<Log>>,
    members: Vec<Option<Member>>,
    seed: String,
    site: Site,
}

impl Deref for Cluster {
    type Target = Site;

    fn deref(&self) -> &Site {
        &self.site
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Site {
        &mut self.site
    }
}

impl Cluster {
    /// Makes the hosts and their records. With `swim` the seed is one name for all; otherwise there is none.
    pub(crate) fn new(size: u16, swim: bool) -> Option<Self> {
        Some(Self {
            site: Site::new(size)?,
            log: Arc::default(),
            members: (0..size).map(|_| None).collect(),
            seed: if swim { format!("{SEED_NAME}:{PORT}") } else { String::new() },
        })
    }

    pub(crate) fn start_all(&mut self) {
        (0..self.hosts.len()).for_each(|n| self.start(n));
    }

    pub(crate) fn start(&mut self, n: usize) {
        let others = (0..self.hosts.len()).filter(|other| *other != n);
        let mut command = self.command("member::process");
        command
            .env("MEMBER_NAME", format!("n{n}"))
            .env("MEMBER_OTHERS", others.map(|n| format!("n{n}")).collect::<Vec<_>>().join(" "))
            .env("MEMBER_SEED", &self.seed)
            .env("MEMBER_CERTS", self.certs());
        let mut process =
            self.hosts[n].1.spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut lines =
            BufReader::new(process.0.stdout.take().unwrap()).lines().map(Result::unwrap);
        let incarnation =
            lines.find_map(|line| Some(line.strip_prefix("up ")?.to_owned())).unwrap();
        let (log, own) = (Arc::clone(&self.log), incarnation.clone());
        let reader = std::thread::spawn(move || {
            lines.for_each(|line| log.lock().unwrap().add(n, &own, &line));
        });
        self.members[n] = Some(Member { process, incarnation, reader });
    }

    pub(crate) fn stop(&mut self, n: usize, kill: bool) {
        let Member { mut process, incarnation, reader } = self.members[n].take().unwrap();
        if kill {
            process.0.kill().unwrap();
            self.log.lock().unwrap().killed.push(incarnation);
        } else {
            writeln!(process.0.stdin.as_ref().unwrap()).unwrap();
            assert!(process.0.wait().unwrap().success());
        }
        reader.join().unwrap();
    }

    /// Waits until a tell of each member has reached each other one from now on, and with a seed until all list all.
    pub(crate) fn converges(&self, limit: Duration) -> Duration {
        self.log.lock().unwrap().heard.clear();
        let all: Vec<_> = self.members.iter().flatten().map(|m| m.incarnation.clone()).collect();
        self.until(limit, |log| {
            let hears =
                |a: &String, b: &String| a == b || log.heard.contains(&(a.clone(), b.clone()));
            let lists = |own| self.seed.is_empty() || log.members.get(own) == Some(&all.concat());
            all.iter().all(|own| lists(own) && all.iter().all(|other| hears(other, own)))
        })
    }

    pub(crate) fn until(&self, limit: Duration, condition: impl Fn(&Log) -> bool) -> Duration {
        let begin = Instant::now();
        loop {
            let log = self.log.lock().unwrap();
            if condition(&log) {
                return begin.elapsed();
            }
            if begin.elapsed() > limit {
                let events = &log.events[log.events.len().saturating_sub(60)..];
                let text =
                    format!("not within {limit:?}: {:#?}\n{}", log.members, events.join("\n"));
                drop(log);
                panic!("{text}");
            }
            drop(log);
            sleep(Duration::from_millis(10));
        }
    }

    /// Shuts all down, and checks that each tell was handled once or reported. Returns how many were reported before that.
    pub(crate) fn check_ledger(mut self) -> usize {
        let lost = self.log.lock().unwrap().lost.len();
        (0..self.hosts.len()).for_each(|n| self.stop(n, false));
        let log = self.log.lock().unwrap();
        assert!(log.handled.values().all(|times| *times == 1), "a tell was handled twice");
        // A killed sender cannot report.
        let reportable = |id: &&String| !log.killed.iter().any(|killed| id.starts_with(killed));
        for id in log.accepted.iter().filter(reportable) {
            assert!(log.handled.contains_key(id) || log.lost.contains(id), "{id} has vanished");
        }
        println!(
            "{} tells accepted, {} handled, {lost} reported",
            log.accepted.len(),
            log.handled.len()
        );
        lost
    }
}

impl Log {
    fn add(&mut self, n: usize, own: &str, line: &str) {
        let Some((kind, text)) = line.split_once(' ') else { return };
        match kind {
            "members" => _ = self.members.insert(own.into(), text.into()),
            "accepted" => _ = self.accepted.insert(text.into()),
            "lost" => _ = self.lost.insert(text.into()),
            "handled" => {
                *self.handled.entry(text.into()).or_default() += 1;
                self.heard.insert((text.split('-').next().unwrap().into(), own.into()));
            }
            "event" => self.events.push(format!("n{n}: {text}")),
            _ => {}
        }
    }
}
