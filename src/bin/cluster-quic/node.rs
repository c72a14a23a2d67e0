//! The command `node`: runs a member of an atomr cluster, and shows what it does.
//!
//! The node itself is in `member`. `gossip` passes on its daemon's gossip and measures it, and `counter` counts
//! the tells that it receives. `credentials` reloads its identity, and `ending` shuts it down.
//!
//! `sample` reads the statistics, and `model` turns them into what is shown. `display` shows that, either on the
//! whole terminal (`screen`, `view`) or as lines (`plain`).
//!
//! When it is stopped, the node leaves the cluster (up to 5 s), drains and prints a report. It also stops if its socket or its output fails.
//! If it is blocked because nobody reads its output, a signal ends it after 5 s without a drain.

mod args;
mod counter;
mod credentials;
mod display;
mod ending;
mod gossip;
mod journal;
mod member;
mod model;
mod plain;
mod sample;
mod screen;
mod view;

pub(crate) use counter::LOAD;
use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant, SystemTime};

use cluster_quic::handles::Seeds;
use cluster_quic::{Address, Config, Event};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::failure::Failure;
use crate::stop::Stop;
use crate::words::{self, Level};
pub(crate) use args::NodeArgs;
use credentials::Credentials;
use display::Display;
use member::ClusterNode;
use model::Model;
use screen::Input;

/// How often statistics are read and shown.
const LOOK: Duration = Duration::from_millis(250);

const NO_OUTPUT: &str = "the output is closed";

/// How long to wait for the daemon of a seed that is alive, before trying the next one.
const SEED: Duration = Duration::from_secs(3);

/// Runs a node until the user or a signal stops it.
pub(crate) fn run(mut args: NodeArgs) -> Result<(), Failure> {
    let settings = args.complete()?;
    let config = args.config(&settings)?;
    crate::block_on(watch(&args, config))
}

async fn watch(args: &NodeArgs, config: Config) -> Result<(), Failure> {
    args.check_seeds().await?;
    let credentials = Credentials::of(&args.identity)?;
    let mut stop = Stop::new();
    let (node, mut events, mut delays) =
        ClusterNode::start(config, credentials, args.down_after.0).await?;
    let address = node.transport.address();
    let seeds: Result<Vec<_>, _> =
        args.join.iter().map(|seed| seed.in_system(address.system())).collect();
    let seeds = seeds.and_then(|seeds| node.transport.seeds(seeds)).map_err(Failure::usage)?;
    let incarnation = node.transport.incarnation().to_string();
    let mut model =
        Model::new(address.to_string(), words::short(address), incarnation.clone(), Instant::now());
    let text = format!("node {address} is up, incarnation {incarnation}");
    model.journal.add(SystemTime::now(), Level::Good, text);

    let mut display = match Display::open(args.plain, args.json, args.every) {
        Ok(display) => display,
        Err(error) => {
            node.transport.shutdown(Duration::ZERO).await;
            let text = format!("the terminal cannot be used: {error}; try --plain");
            return Err(Failure::wrong(text));
        }
    };
    let (joined, mut joins) = unbounded_channel();
    let join = stay_joined(&node, (!args.join.is_empty()).then_some(seeds), joined);
    tokio::pin!(join);
    let mut tick = interval(LOOK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Whether the node ends because something is broken.
    let mut broken = false;
    let why = loop {
        tokio::select! {
            _ = tick.tick() => {
                model.observe(node.sample(), Instant::now(), SystemTime::now());
                if let Err(error) = display.show(&model) {
                    broken = unseen(&error);
                    break NO_OUTPUT;
                }
            }
            Some(event) = events.recv() => {
                note(&mut model, &event);
                if matches!(event, Event::SocketFailed) {
                    broken = true;
                    break "no socket";
                }
            }
            Some(delay) = delays.recv() => model.gossip.add(delay, Instant::now()),
            Some((level, text)) = joins.recv() => {
                model.journal.add(SystemTime::now(), level, text);
            }
            () = &mut join => {}
            name = stop.wait() => break name,
            input = display.input() => match input {
                Input::Quit => break "q",
                Input::Gone => break "the terminal was closed",
                Input::Redraw => if let Err(error) = display.show(&model) {
                    broken = unseen(&error);
                    break NO_OUTPUT;
                },
            },
        }
    };

    stop.ending();
    model.ending = Some("draining; repeat to exit immediately".into());
    model.journal.add(
        SystemTime::now(),
        Level::Plain,
        format!("{why}: leaving the cluster, then draining"),
    );
    let hurry = Notify::new();
    let ending = ending::end(&node.transport, node.leave(), args.drain, hurry.notified());
    tokio::pin!(ending);
    let report = loop {
        tokio::select! {
            report = &mut ending => break report,
            _ = tick.tick() => {
                model.observe(node.sample(), Instant::now(), SystemTime::now());
                // Ignore errors: the node is ending anyway.
                let _ = display.show(&model);
            }
            Some(event) = events.recv() => note(&mut model, &event),
            // A second signal means that the user does not want to wait.
            _ = stop.wait() => hurry.notify_one(),
            input = display.input() => match input {
                Input::Quit => hurry.notify_one(),
                Input::Gone => {}
                Input::Redraw => _ = display.show(&model),
            },
        }
    };
    model.observe(node.sample(), Instant::now(), SystemTime::now());
    if display.close(&model)
        && let Err(error) = ending::print(&report, &model, args.json)
    {
        unseen(&error);
    }
    ending::verdict(&report)?;
    // So that whoever looks after the process starts it again.
    if broken { Err(Failure::Told) } else { Ok(()) }
}

fn note(model: &mut Model, event: &Event) {
    let now = SystemTime::now();
    if let Some((level, text)) = words::describe(event, now) {
        model.journal.add(now, level, text);
    }
}

/// Called when the output cannot be written, which ends the node because nobody sees it any more. Returns whether that
/// is a fault, and then reports it on standard error. It is none if the reader has closed the output.
fn unseen(error: &io::Error) -> bool {
    let fault = error.kind() != io::ErrorKind::BrokenPipe;
    if fault {
        crate::say(&format!("the output cannot be written: {error}; leaving the cluster"));
    }
    fault
}

/// Joins through each seed that is no member, and reports each new result. Never returns.
async fn stay_joined(
    node: &ClusterNode,
    seeds: Option<Seeds>,
    tell: UnboundedSender<(Level, String)>,
) {
    let Some(mut seeds) = seeds else { return std::future::pending().await };
    let mut said = HashMap::new();
    let mut say = |about: Option<Address>, level, text: String| {
        if said.insert(about, text.clone()).as_ref() != Some(&text) {
            let _ = tell.send((level, text));
        }
    };
    loop {
        match timeout(LOOK, seeds.absent(|seed| node.is_settled_with(seed))).await {
            Ok(Some(seed)) => match node.join(&seed, SEED).await {
                Ok(()) => say(
                    Some(seed.clone()),
                    Level::Good,
                    format!("joined through {}", words::short(&seed)),
                ),
                Err(silent) => say(Some(seed), Level::Bad, format!("{silent}; retrying")),
            },
            Ok(None) => std::future::pending().await,
            Err(_) if seeds.are_only_this_node() => {
                let text = "no other node in --join: starting a new cluster";
                say(None, Level::Good, text.into());
            }
            Err(_) => {}
        }
    }
}
