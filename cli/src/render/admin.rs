//! `pontoon admin`, `audit` and `context`.

use std::path::Path;

use jiff::Timestamp;
use pontoon_proto::ContextFile;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{Admin, Audited, Role};

use super::{Listing, ago, has_passed, name, or_none, table, time};
use crate::args::lists;
use crate::context::Listed;
use crate::host::Context;

/// Formats a new admin, with instructions for the context file.
pub(crate) fn created(admin: Option<&Admin>, file: &Path, now: Timestamp) -> String {
    let admin = admin.cloned().unwrap_or_default();
    let role = name::<Role>(admin.role);
    let ends = ago(admin.until_ms, now);
    let file = file.display();
    let add = ShellCommand::new("pontoon context add").arg("NAME").arg(&file);

    format!(
        "{0} may administer this cluster as {role}; the certificate ends {ends}. {file} contains a private key: give \
         the file only to {0}, who then runs\n\n    {add}\n",
        admin.name
    )
}

/// Formats the remote administrators.
pub(crate) fn list(admins: &[Admin], now: Timestamp) -> Listing {
    let rows = admins.iter().map(|admin| {
        let state = state(admin.until_ms, now);
        [admin.id.to_string(), admin.name.clone(), name::<Role>(admin.role), state, ago(admin.created_ms, now)]
    });
    Listing::new(lists::ADMINS, rows, admins.iter().map(|admin| admin.name.clone()))
}

/// Returns the state of a certificate.
pub(crate) fn state_name(until_ms: u64, now: Timestamp) -> &'static str {
    if has_passed(until_ms, now) { "ended" } else { "valid" }
}

fn state(until_ms: u64, now: Timestamp) -> String {
    format!("{} {}", if has_passed(until_ms, now) { "ended" } else { "ends" }, ago(until_ms, now))
}

/// Formats the audit log.
pub(crate) fn audit(audit: &[Audited]) -> Listing {
    let rows = audit.iter().map(|audited| {
        let origin = audited.origin.clone().unwrap_or_default();
        let from = format!("{} (node {})", origin.from, audited.node);
        [audited.index.to_string(), time(audited.time_ms), origin.who, from, audited.what.clone()]
    });
    Listing::new(lists::AUDIT, rows, audit.iter().map(|audited| audited.index.to_string()))
}

/// Formats a new context.
pub(crate) fn added(context: &Context, is_current: bool) -> String {
    let Context { name, file: ContextFile { cluster, admin, role, .. } } = context;
    let next = if is_current {
        "Later commands use this context".to_owned()
    } else {
        format!("To use this context: {}", ShellCommand::new("pontoon context use").arg(name))
    };
    format!("Context {name}: cluster {cluster}, as {admin} ({role}). {next}.\n")
}

/// Formats all contexts.
pub(crate) fn contexts(contexts: &[Listed], now: Timestamp) -> Listing {
    let cells = |context: &Listed, name: String| {
        let state = if context.until_ms == 0 { or_none("") } else { state(context.until_ms, now) };
        let [cluster, admin, role] = [&context.cluster, &context.admin, &context.role].map(|text| or_none(text));
        vec![name, cluster, admin, role, state]
    };

    // Only the table marks the current context in its name.
    let marked =
        |context: &Listed| cells(context, format!("{}{}", context.name, if context.current { "*" } else { "" }));
    let text = table(lists::CONTEXTS.columns, contexts.iter().map(marked));

    let rows = contexts
        .iter()
        .map(|context| [cells(context, context.name.clone()), vec![context.current.to_string()]].concat());
    Listing::new(lists::CONTEXTS, rows, contexts.iter().map(|context| context.name.clone())).with_text(text)
}
