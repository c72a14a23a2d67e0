//! The command `entities`: counts the entities on each member, or finds the owner of one.

use clap::Args;
use cluster_quic::Address;
use cluster_quic::cli_support::{
    ClusterReport, EntityName, EntityReport, NoReport, Request, escape, operate,
};
use futures_util::future::join_all;
use serde_json::json;

use super::{Operation, Output, ask, status};
use crate::failure::Failure;

#[derive(Debug, Args)]
pub(crate) struct Entities {
    #[command(flatten)]
    operation: Operation,

    /// The kind of the entity whose owner to find, or the name of a singleton
    kind: Option<String>,

    /// The entity's key; a singleton has none
    #[arg(id = "entity-key", value_name = "KEY")]
    key: Option<String>,
}

pub(crate) fn entities(Entities { operation, kind, key }: Entities) -> Result<(), Failure> {
    let entity = kind.map(|kind| EntityName { kind, key: key.unwrap_or_default() });
    operation.visit(async |client, to, limit| {
        let request = Request::Entities(entity.clone());
        let report = ask(client, &to, &request, limit).await?;
        if report.members.is_empty() {
            let json =
                json!({ "ok": false, "status": report.status, "waits_for": report.waits_for });
            return Ok(Output { text: status(&report), json, is_ok: false });
        }
        if let Some(entity) = &entity {
            return Ok(owner(entity, report));
        }
        let count = async |member: &Address| {
            let report = operate(client, member, &request, limit).await;
            (member.clone(), report.map(|report| report.entities.unwrap_or_default()))
        };
        Ok(counts(join_all(report.members.iter().map(|member| count(&member.address))).await))
    })
}

fn owner(EntityName { kind, key }: &EntityName, report: ClusterReport) -> Output {
    let owner = report.entities.and_then(|entities| entities.owner).map(|owner| owner.to_string());
    Output {
        text: escape(
            owner.as_deref().unwrap_or("no member hosts this kind, or the key is too long"),
        ),
        json: json!({ "ok": owner.is_some(), "kind": kind, "key": key, "owner": owner }),
        is_ok: owner.is_some(),
    }
}

fn counts(members: Vec<(Address, Result<EntityReport, NoReport>)>) -> Output {
    let is_ok = members.iter().all(|(_, report)| report.is_ok());
    let (mut lines, mut objects) = (Vec::new(), Vec::new());
    for (address, report) in members {
        let address = address.to_string();
        let (text, object) = match report {
            Ok(EntityReport { live, .. }) => {
                let counts =
                    Vec::from_iter(live.iter().map(|(kind, count)| format!("{kind}: {count}")));
                let text =
                    if counts.is_empty() { "hosts no entities".into() } else { counts.join(", ") };
                (text, json!({ "address": address, "entities": live }))
            }
            Err(error) => (
                format!("unknown: {error}"),
                json!({ "address": address, "error": error.to_string() }),
            ),
        };
        lines.push(escape(&format!("{address}  {text}")));
        objects.push(object);
    }
    Output { text: lines.join("\n"), json: json!({ "ok": is_ok, "members": objects }), is_ok }
}
