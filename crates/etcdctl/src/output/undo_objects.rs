//! Output of `undo --namespace` and `undo --crd`.

use std::collections::BTreeMap;
use std::path::Path;

use kvorum_cli::input::display_path;
use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_cli::{CommandError, print_text};
use kvorum_kubernetes::resource_name;
use kvorum_kubernetes::undo::{Caveat, Conflict, Plan, Target};

use super::Printer;
use super::columns::{escape, format_count, render_columns};
use super::insight::{headings, print_json};

/// Further keys of a list are only counted. JSON has all of them.
const LISTED_KEYS_MAX: usize = 10;

pub(crate) struct ObjectUndoPrinter<'a> {
    is_json: bool,
    target: &'a Target,
}

impl<'a> ObjectUndoPrinter<'a> {
    pub(crate) fn new(printer: Printer, target: &'a Target) -> Result<Self, CommandError> {
        let is_json = printer.wants_json()?;
        Ok(Self { is_json, target })
    }

    /// JSON is printed at the end, as one document.
    pub(crate) fn print_plan(&self, plan: &Plan<'_>, revision: i64, file: Option<&Path>) {
        if self.is_json {
            return;
        }
        let mut text = format!(
            "This is {} as it was at revision {revision}.\n",
            self.target
        );
        if !plan.restores.is_empty() {
            text += &self.count_by_kind(plan);
            text += "Kubernetes makes the Pods of controllers and the endpoints of Services anew. Events do not come back.\n";
            if !plan.stuck.is_empty() && !plan.kept.is_empty() {
                text += "The deletion still runs. If it reaches an object under KEEP, that is restored too.\n";
            }
        }
        for group in plan.caveats.chunk_by(|one, next| one.0 == next.0) {
            text.extend([
                describe_caveat(group[0].0).1,
                "\n",
                &list_keys(group.iter().map(|it| it.1)),
            ]);
        }
        let mut left_out = BTreeMap::<_, Vec<_>>::new();
        for (key, needed) in &plan.left_out {
            left_out.entry(*needed).or_default().push(*key);
        }
        for (needed, keys) in left_out {
            text += &match keys.contains(&needed) {
                true => "These are left out because of --except:\n".to_owned(),
                false => format!(
                    "These are left out until {} is back. Then run this undo again:\n",
                    escape(needed)
                ),
            };
            text += &list_keys(keys.into_iter());
        }
        if let Some(file) = file {
            text += &format!(
                "The objects, including Secrets, are saved in {}\n",
                display_path(file)
            );
        }
        print_text(&text);
    }

    pub(crate) fn finish_preview(&self, plan: &Plan<'_>, revision: i64, check: &str) {
        if self.is_json {
            return print_json(plan_to_json(plan, revision, 0));
        }
        print_text(&match plan.restores.len() {
            0 => "Nothing to undo.\n".to_owned(),
            count => format!(
                "Would restore {}.\nTo apply, add --confirm {revision}-{check}\n",
                count_objects(count)
            ),
        });
    }

    pub(crate) fn finish_undo(
        &self,
        plan: &Plan<'_>,
        revision: i64,
        written: usize,
        kept_file: Option<&Path>,
    ) {
        if self.is_json {
            return print_json(plan_to_json(plan, revision, written));
        }
        let file = match kept_file {
            Some(_) => "The file stays, for the objects that were left out.",
            None => "The file is removed.",
        };
        print_text(&format!(
            "Restored {}, and Kubernetes has kept {}. {file}\n",
            count_objects(written),
            if written == 1 { "it" } else { "them" }
        ));
    }

    fn count_by_kind(&self, plan: &Plan<'_>) -> String {
        let mut counts = BTreeMap::<_, [u64; 2]>::new();
        for (column, keys) in [&plan.restores, &plan.kept].into_iter().enumerate() {
            for location in keys.iter().filter_map(|key| self.target.root().locate(key)) {
                counts.entry(resource_name(location.folder)).or_default()[column] += 1;
            }
        }
        let rows = counts.into_iter().map(|(kind, [restores, kept])| {
            vec![format_count(restores), format_count(kept), escape(&kind)]
        });
        let table = [headings(["RESTORE", "KEEP", "KIND"])]
            .into_iter()
            .chain(rows);
        render_columns(&Vec::from_iter(table), 2)
    }
}

/// Says for each conflict what the user can do.
pub(crate) fn describe_conflicts(plan: &Plan<'_>, target: &Target, revision: i64) -> String {
    let lines = plan.conflicts.iter().map(|(key, conflict)| {
        let (is_target, key) = (*key == target.key(), escape(key));
        match conflict {
            Conflict::Name if is_target => format!(
                "{target} was created again, with another UID\n\
                 `kubectl delete {target}` deletes the new one with all that is in it. Once it is gone, run this undo with --to {revision}."
            ),
            Conflict::Original if is_target => format!(
                "{target} is the original, and the one at revision {revision} had only taken its name for a while\n\
                 To bring back objects of the original, name one of its states in --to."
            ),
            Conflict::Name | Conflict::Original => format!("{key} is now another object\nDelete that one, or keep it with --except {key}"),
            Conflict::Address { address, holder } => format!(
                "the {address} of {key} now belongs to {}\n\
                 Delete that Service and create it again after the undo, or leave the old one out with --except {key}",
                escape(holder)
            ),
            Conflict::Volume(volume) => format!(
                "the volume of {key}, {}, is now bound to another claim\nLeave the old claim out with --except {key}",
                escape(volume)
            ),
            Conflict::Opaque => format!(
                "{key} is encrypted and has changed, so it may be terminating or another one\n\
                 If `kubectl` shows it as terminating, remove its key with `etcdctl del {key}`, and run this undo again."
            ),
            Conflict::Needs(needed) if escape(needed) == key => format!("--except cannot name {target} itself"),
            Conflict::Needs(needed) => format!(
                "{target} needs {}, which is gone, so Kubernetes would delete it again\nBring that back first.",
                escape(needed)
            ),
        }
    });
    Vec::from_iter(lines).join("\n")
}

/// One indented line for each key.
pub(crate) fn list_keys<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> String {
    let listed = keys.by_ref().take(LISTED_KEYS_MAX);
    let text = String::from_iter(listed.map(|key| format!("    {}\n", escape(key))));
    match keys.count() {
        0 => text,
        more => format!("{text}    and {} more\n", format_count(more as u64)),
    }
}

pub(crate) fn count_objects(count: usize) -> String {
    let noun = if count == 1 { "object" } else { "objects" };
    format!("{} {noun}", format_count(count as u64))
}

/// The name in JSON, and the sentence before the keys.
fn describe_caveat(caveat: Caveat) -> (&'static str, &'static str) {
    match caveat {
        Caveat::Volume => (
            "volume",
            "These volumes were deleted. Their objects come back, but their contents may be gone:",
        ),
        Caveat::LoadBalancer => (
            "load_balancer",
            "The load balancers of these Services may come back with other addresses:",
        ),
        Caveat::UncheckedAddress => (
            "unchecked_address",
            "Services are encrypted, so the addresses of these cannot be checked for other users:",
        ),
        Caveat::Replaceable => (
            "replaceable",
            "Their controllers may make these anew, with other UIDs, before they are written:",
        ),
        Caveat::Opaque => (
            "encrypted",
            "These are encrypted or damaged. They are missing from the cluster, and are copied as they were stored:",
        ),
        Caveat::Unselected => (
            "unselected",
            "These are gone too, but they are encrypted, so their owners are unknown. `etcdctl undo KEY --to REVISION` restores one:",
        ),
    }
}

/// It has the fields of a plain undo's, where they apply.
fn plan_to_json(plan: &Plan<'_>, revision: i64, written: usize) -> ObjectBuilder {
    let item = |key: &[u8], field, text| {
        ObjectBuilder::new()
            .bytes_field("key", key)
            .string_field(field, text)
    };
    let restores = plan
        .restores
        .iter()
        .map(|key| item(key, "action", "restore"));
    let left_out = plan
        .left_out
        .iter()
        .map(|(key, needed)| item(key, "action", "leave_out").bytes_field("needs", needed));
    let caveats = plan
        .caveats
        .iter()
        .map(|(caveat, key)| item(key, "caveat", describe_caveat(*caveat).0));
    ObjectBuilder::new()
        .raw_field("changes", json::array(restores.chain(left_out)))
        .raw_field("caveats", json::array(caveats))
        .raw_field("to", revision)
        .raw_field("confirm", revision)
        .raw_field("written", written)
}
