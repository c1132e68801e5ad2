//! `pontoon admin`, `audit` and `context`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pontoon_proto::ShellCommand;
use pontoon_proto::ShortName;
use pontoon_proto::v1::admin_service_client::AdminServiceClient;
use pontoon_proto::v1::{
    CreateAdminRequest, CreateAdminResponse, ListAdminsRequest, ListAuditRequest, ReadOptions, RemoveAdminRequest, Role,
};
use tonic::transport::Channel;

use super::{each, line};
use crate::args::{AdminCommand, AuditArgs, CertCommand, ContextCommand, ListOptions, lists};
use crate::context;
use crate::failure::Failure;
use crate::host::Context;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, MAX_ANSWER_BYTES, Session};

impl Session {
    /// Returns a client for remote administrators and the audit log.
    pub(crate) fn admins(&self) -> AdminServiceClient<Channel> {
        AdminServiceClient::new(self.channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES)
    }
}

/// `pontoon admin`.
pub(super) async fn run(command: &AdminCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    let AdminCommand::Cert(command) = command;
    match command {
        CertCommand::Create { name, role, ttl, out, repeat } => {
            let out = out.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.context")));
            let life_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
            let request = CreateAdminRequest { name: name.clone(), role: Role::from(*role).into(), life_ms };
            if repeat.if_missing {
                let existing = existing(&request, &out, session).await?;
                output.note_change(existing.is_none());
                if let Some(answer) = existing {
                    return output.message(&answer, || line(name));
                }
            }
            create(request, &out, session, output).await
        }
        CertCommand::Ls { list: options, read } => list(options, (*read).into(), session, output).await,
        CertCommand::Rm { names } => {
            each(names, output, async |name| remove(name, session, output).await).await;
            Ok(())
        }
    }
}

/// Returns the admin that a request would create. The cluster keeps no private key, so the file must exist too.
async fn existing(
    request: &CreateAdminRequest,
    out: &Path,
    session: &Session,
) -> Result<Option<CreateAdminResponse>, Failure> {
    let mut admins = session.admins();
    let listed = session.call(Kind::READ, "listing admins", admins.list_admins(ListAdminsRequest::default())).await?;
    let Some(admin) = listed.admins.into_iter().find(|admin| admin.name == request.name) else { return Ok(None) };

    let difference = if admin.role != request.role {
        "has another --role".to_owned()
    } else if i64::try_from(admin.until_ms).is_ok_and(|until| until <= Timestamp::now().as_millisecond()) {
        "has ended".to_owned()
    } else if admin.until_ms.saturating_sub(admin.created_ms) != request.life_ms {
        "has another --ttl".to_owned()
    } else if !out.is_file() {
        format!("the file {} with its key is missing", out.display())
    } else {
        return Ok(Some(CreateAdminResponse { admin: Some(admin), ..CreateAdminResponse::default() }));
    };

    let remove = ShellCommand::new("pontoon admin cert rm").arg(&admin.name);
    let message = format!("admin {} exists, but {difference}", admin.name);
    Err(Failure::local("ADMIN_NAME_TAKEN", message, format!("run {remove} first")))
}

/// Creates an admin, and writes the admin's context file to `out`.
async fn create(request: CreateAdminRequest, out: &Path, session: &Session, output: &Output) -> Result<(), Failure> {
    let to_stdout = out == Path::new("-");
    if !to_stdout && out.exists() {
        let message = format!("the file {} already exists", out.display());
        let hint = "use another file with --out, or - for the standard output";
        return Err(Failure::local("FILE_EXISTS", message, hint));
    }

    let name = request.name.clone();
    let waiting = format!("creating a certificate for {name}");
    let mut answer = session.call(Kind::WRITE, &waiting, session.admins().create_admin(request)).await?;
    if to_stdout {
        return output.message(&answer, || answer.context.clone());
    }

    if let Err(failure) = context::write(out, answer.context.as_bytes()) {
        // Remove the admin: without the context file, nobody has the admin's private key.
        let id = answer.admin.unwrap_or_default().id;
        return Err(undo_create(id, &name, failure, session).await);
    }

    // `-o json` prints the whole answer, and the context has the private key.
    answer.context.clear();
    output.message(&answer, || render::admin::created(answer.admin.as_ref(), out, Timestamp::now()))
}

/// Removes a new admin after a failure, and returns the failure. If the admin remains, the hint tells the user so.
async fn undo_create(id: u64, name: &str, failure: Failure, session: &Session) -> Failure {
    let request = RemoveAdminRequest { admin: id.to_string() };
    let removed = session.call(Kind::WRITE, "removing the admin again", session.admins().remove_admin(request)).await;
    let Err(error) = removed else { return failure };

    let remove = ShellCommand::new("pontoon admin cert rm").arg(name);
    let hint = format!("the new admin could not be removed again ({}): {remove} removes the admin", error.message);
    Failure { hint, ..failure }
}

async fn list(options: &ListOptions, read: ReadOptions, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = ListAdminsRequest { read: Some(read) };
    let mut answer = session.call(Kind::READ, "listing admins", session.admins().list_admins(request)).await?;

    let now = Timestamp::now();
    output.freshness(answer.freshness.as_ref());
    output.select(lists::ADMINS.sieve(options), &mut answer.admins, |admin| {
        let state = render::admin::state_name(admin.until_ms, now).to_owned();
        vec![("name", admin.name.clone()), ("role", admin.role().short_name()), ("state", state)]
    });
    output.list(options, &answer, || render::admin::list(&answer.admins, now))
}

async fn remove(name: &str, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = RemoveAdminRequest { admin: name.to_owned() };
    let waiting = format!("revoking the access of {name}");
    let answer = session.call(Kind::WRITE, &waiting, session.admins().remove_admin(request)).await?;

    output.message(&answer, || line(answer.admin.as_ref().map_or(name, |admin| &admin.name)))
}

/// `pontoon audit`.
pub(super) async fn audit(args: &AuditArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = ListAuditRequest { limit: args.limit, read: Some(args.read.into()) };
    let mut answer = session.call(Kind::READ, "reading the audit log", session.admins().list_audit(request)).await?;

    output.freshness(answer.freshness.as_ref());
    output.select(lists::AUDIT.sieve(&args.list), &mut answer.audit, |entry| {
        vec![("who", entry.origin.clone().unwrap_or_default().who), ("what", entry.what.clone())]
    });
    output.list(&args.list, &answer, || render::admin::audit(&answer.audit))
}

/// `pontoon context`, which needs no daemon.
///
/// # Errors
///
/// When the command fails.
pub(crate) fn context(command: &ContextCommand, output: &Output) -> Result<(), Failure> {
    match command {
        ContextCommand::Add { name, file, repeat } => {
            let (context, is_new) = Context::add(name, file, repeat.if_missing)?;
            let is_current = context::current()?.as_deref() == Some(name);
            let text = render::admin::added(&context, is_current);
            if !repeat.if_missing {
                return output.bytes(text.as_bytes());
            }

            output.note_change(is_new);
            output.message(&BTreeMap::from([("name", name)]), || text)
        }
        ContextCommand::Ls(options) => {
            let mut contexts = context::list()?;
            output.select(lists::CONTEXTS.sieve(options), &mut contexts, |context| {
                vec![
                    ("cluster", context.cluster.clone()),
                    ("name", context.name.clone()),
                    ("role", context.role.clone()),
                ]
            });
            output.list(options, &contexts, || render::admin::contexts(&contexts, Timestamp::now()))
        }
        ContextCommand::Use { name } => {
            context::use_from_now_on(name)?;
            output.bytes(line(name).as_bytes())
        }
        ContextCommand::Rm { names } => {
            for name in names {
                match context::remove(name) {
                    Ok(()) => output.bytes(line(name).as_bytes())?,
                    Err(failure) => output.failure(&failure),
                }
            }
            Ok(())
        }
    }
}
