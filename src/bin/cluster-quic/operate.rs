//! The commands `members`, `entities`, `ready`, `down` and `found`: operate an `atomr::Cluster` through one of its nodes, without joining it.

mod entities;

use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use cluster_quic::cli_support::{ClusterReport as Report, NoReport, Request, escape, operate};
use cluster_quic::{Address, ClusterTransport};
use serde_json::{Value, json};

pub(crate) use self::entities::{Entities, entities};
use crate::call::{NOT_HANDLED, Visit, escape_json};
use crate::failure::{Failure, verdict};
use crate::report::{WIDTH, wrap};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Operation {
    #[command(flatten)]
    visit: Visit,

    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Down {
    #[command(flatten)]
    operation: Operation,

    /// The member to down: HOST:PORT as `members` shows it, or its full address
    #[arg(value_name = "MEMBER")]
    member: Target,
}

const AFTER_HELP: &str = "\
The node must run an atomr::Cluster. Its interceptor sees members, entities, down and found as the calls \
cluster-quic/members, cluster-quic/entities, cluster-quic/down and cluster-quic/found. Any client may use ready.

Examples:
  cluster-quic members shop-0.internal:4400
  cluster-quic entities shop-0.internal:4400 cart customer-17
  cluster-quic ready 127.0.0.1:4400 -t 2s
  cluster-quic down shop-0.internal:4400 shop-2.internal:4400
  cluster-quic found shop-0.internal:4400

Exit codes: 0 done or ready, 1 not done or not ready, 2 usage, 4 not connected or refused.";

pub(crate) fn members(operation: Operation) -> Result<(), Failure> {
    operation.run(
        |_| Ok(Request::Members),
        |report| {
            let Some(view) = report.view.filter(|_| !report.members.is_empty()) else {
                return status(report);
            };
            let mut text = format!("view {view}, the oldest member first");
            for member in &report.members {
                let reach = if member.is_reachable { "reachable" } else { "unreachable" };
                let line = format!(
                    "{:8} {reach:12} {} {}",
                    member.status,
                    member.address,
                    member.roles.join(",")
                );
                text += &format!("\n{}", escape(line.trim_end()));
            }
            text
        },
    )
}

pub(crate) fn ready(operation: Operation) -> Result<(), Failure> {
    operation.run(|_| Ok(Request::Status), status)
}

pub(crate) fn down(Down { operation, member }: Down) -> Result<(), Failure> {
    let request =
        |to: &Address| member.in_system(to.system()).map(Request::Down).map_err(Failure::usage);
    operation.run(request, |report| match (report.is_done, &*report.status) {
        (true, _) => {
            "downed: it is removed once it has heard of that, or its lease has expired".into()
        }
        (false, "up") => {
            "not downed: no member has this address; see `cluster-quic members`".into()
        }
        (false, _) => format!("not downed, because this node is {}", status(report)),
    })
}

pub(crate) fn found(operation: Operation) -> Result<(), Failure> {
    operation.run(
        |_| Ok(Request::Found),
        |report| match report.is_done {
            true => {
                "the node founds a cluster, unless it hears of one within 5 s of its start".into()
            }
            false => "not founded: the node knows a cluster already".into(),
        },
    )
}

fn status(report: &Report) -> String {
    let waits = report.waits_for.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    wrap(&escape(&format!("{}{waits}", report.status)), WIDTH).join("\n")
}

impl Operation {
    fn run(
        self,
        request: impl FnOnce(&Address) -> Result<Request, Failure>,
        describe: impl FnOnce(&Report) -> String,
    ) -> Result<(), Failure> {
        self.visit(async |client, to, limit| {
            let request = request(&to)?;
            let report = ask(client, &to, &request, limit).await?;
            Ok(Output {
                text: describe(&report),
                json: to_json(&request, &report),
                is_ok: report.is_done,
            })
        })
    }

    /// Gives `work` the client, the node and the timeout, and prints its output.
    fn visit(
        self,
        work: impl AsyncFnOnce(&ClusterTransport, Address, Duration) -> Result<Output, Failure>,
    ) -> Result<(), Failure> {
        let context = self.visit.context()?;
        self.visit.run(async |client, to, limit| {
            let client = client.upgrade().ok_or(Failure::Told)?;
            client.set_context(&context).map_err(Failure::usage)?;
            let Output { text, json, is_ok } = work(&client, to, limit).await?;
            let text = if self.json { escape_json(&json.to_string()) } else { text };
            verdict(writeln!(io::stdout(), "{text}"), is_ok)
        })
    }
}

struct Output {
    text: String,
    json: Value,
    is_ok: bool,
}

async fn ask(
    client: &ClusterTransport,
    to: &Address,
    request: &Request,
    limit: Duration,
) -> Result<Report, Failure> {
    operate(client, to, request, limit).await.map_err(|error| {
        let kind = match error {
            NoReport::Refused { .. } | NoReport::NotAdmitted => "refused",
            NoReport::Silent | NoReport::Failed(_) => "no_response",
        };
        crate::say(&format!("{kind}: {error}"));
        Failure::Code(NOT_HANDLED, String::new())
    })
}

fn to_json(request: &Request, report: &Report) -> Value {
    let Report { is_done, status, waits_for, view, members, .. } = report;
    if *request == Request::Status {
        return json!({ "ok": is_done, "status": status, "waits_for": waits_for });
    }
    let members = Vec::from_iter(members.iter().map(|member| {
        json!({
            "address": member.address.to_string(),
            "status": member.status,
            "reachable": member.is_reachable,
            "roles": member.roles,
        })
    }));
    json!({ "ok": is_done, "status": status, "waits_for": waits_for, "view": view, "members": members })
}
