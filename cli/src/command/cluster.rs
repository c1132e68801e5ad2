//! `pontoon init`, `join`, `leave` and `cluster`.

use pontoon_proto::v1::{
    ConfigurePoolsRequest, ConfigureRequest, ConfigureResponse, InitRequest, JoinRequest, LeaveRequest, LockRequest,
    ResetRequest, RotateAuthorityRequest, UnlockRequest,
};
use pontoon_proto::{JoinToken, UnlockKey};
use serde::Serialize;

use super::repeat::Creation;
use super::status::wait_for_restart;
use crate::args::{ClusterCommand, FirstNodeArgs, Global, InitArgs, JoinArgs, JoinWith, LeaveArgs, ResetArgs, Setting};
use crate::failure::Failure;
use crate::output::Output;
use crate::session::{Kind, Session, Symbol};
use crate::{render, secret};

pub(super) async fn init(args: &InitArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let mut pools = args.pools.clone();
    for pool in &mut pools {
        // The prefix length 0 selects the default.
        if pool.prefix == 0 {
            pool.prefix = args.pool_prefix;
        }
    }

    let request = InitRequest { pools, seeds: args.seeds.clone(), ..first_node(&args.first, session).await? };
    let creation = Creation { session, output, option: args.repeat };
    let send = async |request| session.cluster().init(request).await;
    let answer = creation.call(Kind::WORK, "creating the cluster", request, send).await?;

    output.warnings(&answer.warnings);
    output.message(&answer, || {
        if output.is_unchanged() {
            return format!("This host is in cluster {} already.\n", answer.cluster_id);
        }
        render::cluster::init(&answer, args.first.token_uses.unwrap_or(1))
    })
}

/// Returns the request for the first node of a cluster.
pub(super) async fn first_node(args: &FirstNodeArgs, session: &Session) -> Result<InitRequest, Failure> {
    // The release that chooses the address itself has also added `Reset`.
    let chooses_address = Symbol("ClusterService.Reset");
    session
        .require(&[chooses_address.needed_by("a new cluster without --advertise", args.advertise.is_none())])
        .await?;

    Ok(InitRequest {
        advertise: args.advertise.clone().unwrap_or_default(),
        data_addr: args.data_addr.clone().unwrap_or_default(),
        name: args.name.clone().unwrap_or_default(),
        voter_only: args.voter_only,
        token_uses: args.token_uses.unwrap_or_default(),
        pools: Vec::new(),
        seeds: Vec::new(),
    })
}

pub(super) async fn join(args: &JoinArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let token = match &args.token {
        JoinWith::Token(token) => token.clone(),
        JoinWith::Stdin => read_token()?,
        JoinWith::Wrong(error) => return Err(Failure::local("MALFORMED_TOKEN", error.to_string(), "")),
    };
    session.require(&[Symbol("JoinRequest.behind_nat").needed_by("--behind-nat", args.behind_nat)]).await?;

    let request = JoinRequest {
        peers: args.peers.clone(),
        advertise: args.advertise.clone().unwrap_or_default(),
        data_addr: args.data_addr.clone().unwrap_or_default(),
        name: args.name.clone().unwrap_or_default(),
        voter_only: args.voter_only,
        behind_nat: args.behind_nat,
        token: token.to_string(),
        replaces: args.replace.clone().unwrap_or_default(),
    };

    let named: Vec<String> = token.addresses.iter().map(ToString::to_string).collect();
    let addresses: Vec<&str> = args.peers.iter().chain(&named).map(String::as_str).collect();
    let waiting = format!("joining the cluster of {}", addresses.join(", "));
    let creation = Creation { session, output, option: args.repeat };
    let send = async |request| session.cluster().join(request).await;
    let answer = creation.call(Kind::WORK, &waiting, request, send).await?;

    output.warnings(&answer.warnings);
    output.message(&answer, || render::cluster::join(&answer))
}

fn read_token() -> Result<JoinToken, Failure> {
    secret::read().map_err(|why| {
        let hint = "pipe the output of pontoon token create -q into this command";
        Failure::local("MALFORMED_TOKEN", format!("no join token on the standard input: {why}"), hint)
    })
}

/// Runs `pontoon reset`.
///
/// # Errors
///
/// When the daemon refuses, or does not return after its restart.
pub(crate) async fn reset(args: &ResetArgs, global: &Global, output: &Output) -> Result<(), Failure> {
    let session = Session::open(global).await?;
    let request = ResetRequest { force: args.force };
    let answer = session.call(Kind::WORK, "resetting this host", session.cluster().reset(request)).await?;
    drop(session);

    output.warnings(&answer.warnings);
    wait_for_restart(global).await?;
    output.message(&answer, || "This host has a new identity, and is in no cluster. Next: pontoon join\n".to_owned())
}

pub(super) async fn leave(args: &LeaveArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = LeaveRequest { force: args.force };
    let answer = session.call(Kind::WORK, "leaving the cluster", session.cluster().leave(request)).await?;
    output.warnings(&answer.warnings);
    output.message(&answer, || "This node has left its cluster.\n".to_owned())
}

async fn rotate_authority(session: &Session, output: &Output) -> Result<(), Failure> {
    let request = RotateAuthorityRequest {};
    let answer =
        session.call(Kind::WRITE, "replacing the authority", session.cluster().rotate_authority(request)).await?;
    output.message(&answer, || {
        let number = answer.cluster.as_ref().map_or(0, |cluster| cluster.authority);
        format!(
            "Authority {number} now issues the certificates; pontoon status --verbose lists the nodes without a new \
             certificate\n"
        )
    })
}

/// JSON output of `pontoon cluster lock`.
#[derive(Serialize)]
struct Printed {
    unlock_key: String,
}

/// Locks the cluster. The key is printed before the request: if the answer is lost, the user still has the key.
async fn lock(session: &Session, output: &Output) -> Result<(), Failure> {
    let key = UnlockKey::new(rand::random());
    let printed = Printed { unlock_key: key.to_string() };
    output.message(&printed, || render::cluster::unlock_key(&printed.unlock_key))?;

    let request = LockRequest { key: key.bytes().to_vec() };
    session.call(Kind::WRITE, "locking the cluster", session.cluster().lock(request)).await.map(drop)
}

async fn lock_off(session: &Session, output: &Output) -> Result<(), Failure> {
    let request = LockRequest { key: Vec::new() };
    let answer = session.call(Kind::WRITE, "unlocking the cluster", session.cluster().lock(request)).await?;
    output.message(&answer, || "The cluster is no longer locked\n".to_owned())
}

async fn unlock(session: &Session, output: &Output) -> Result<(), Failure> {
    let key: UnlockKey = secret::read().map_err(|why| {
        let hint = "pipe the output of pontoon cluster lock into this command";
        Failure::local("WRONG_KEY", format!("no unlock key on the standard input: {why}"), hint)
    })?;

    let request = UnlockRequest { key: key.bytes().to_vec() };
    let answer = session.call(Kind::WRITE, "unlocking this daemon", session.cluster().unlock(request)).await?;
    output.message(&answer, || "This daemon can issue certificates until its next restart\n".to_owned())
}

pub(super) async fn run(command: &ClusterCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    match command {
        ClusterCommand::Set { settings } => set(settings, session, output).await,
        ClusterCommand::Lock { off: true } => lock_off(session, output).await,
        ClusterCommand::Lock { off: false } => lock(session, output).await,
        ClusterCommand::Unlock => unlock(session, output).await,
        ClusterCommand::RotateAuthority => rotate_authority(session, output).await,
    }
}

async fn set(settings: &[Setting], session: &Session, output: &Output) -> Result<(), Failure> {
    let mut request = ConfigureRequest::default();
    let mut pools = ConfigurePoolsRequest::default();
    for setting in settings.iter().cloned() {
        match setting {
            Setting::Voters(voters) => request.voters = Some(voters),
            Setting::ReplaceAfter(millis) => request.replace_after_ms = Some(millis),
            Setting::FastPath(on) => request.fast_path = Some(on),
            Setting::Encryption(rule) => request.set_encryption(rule),
            Setting::RotateKeys(days) => request.rotate_keys_days = Some(days),
            Setting::AddPool(pool) => pools.add.push(pool),
            Setting::RemovePool(cidr) => pools.remove.push(cidr),
        }
    }

    let has_pools = pools != ConfigurePoolsRequest::default();
    let options = [
        Symbol("ConfigureRequest.fast_path").needed_by("fast-path", request.fast_path.is_some()),
        Symbol("ConfigureRequest.encryption").needed_by("encryption", request.encryption.is_some()),
        Symbol("ConfigureRequest.rotate_keys_days").needed_by("rotate-keys", request.rotate_keys_days.is_some()),
    ];
    session.require(&options).await?;

    let waiting = "changing the settings of the cluster";
    let mut answer = ConfigureResponse::default();
    if has_pools {
        let changed = session.call(Kind::WRITE, waiting, session.cluster().configure_pools(pools)).await?;
        output.warnings(&changed.warnings);
        answer.cluster = changed.cluster;
    }

    if request != ConfigureRequest::default() {
        let done = if has_pools { "the pools are changed, but " } else { "" };
        let changed = session.call(Kind::WRITE, waiting, session.cluster().configure(request)).await;
        answer = changed.map_err(|failure| Failure { message: format!("{done}{}", failure.message), ..failure })?;
    }

    let cluster = answer.cluster.clone().unwrap_or_default();
    output.message(&answer, || render::cluster::settings(&request, has_pools, &cluster))
}
