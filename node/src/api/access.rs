//! Access control of the admin API, and the origin of each change for the audit log.
//!
//! On the admin socket of the host, all calls are allowed. Remote callers have a role, which is checked against the
//! current state at each call. Calls that affect the daemon's own host are not available to remote callers.

use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::BoxFuture;
use nix::unistd::{Uid, User};
use pontoon_proto::ShortName;
use pontoon_proto::v1::ObjectKind;
use pontoon_store::model::admin::{Admin, Origin, Role};
use pontoon_store::model::time::Timestamp;
use pontoon_store::rt::wall_clock;
use pontoon_store::{PresentedChain, PublicKey};
use tonic::codegen::{Service, http};
use tonic::transport::server::UdsConnectInfo;
use tracing::warn;

use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};

/// Requirement of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Needs {
    /// At least this role.
    Role(Role),
    /// A local call on the affected host.
    Host,
}

/// Returns the requirement of an API method. Unlisted methods are not available to remote callers.
fn needs(path: &str) -> Needs {
    let Some((service, method)) = path.trim_start_matches('/').split_once('/') else { return Needs::Host };
    match (service.trim_start_matches("pontoon.v1."), method) {
        ("ClusterService", "Status")
        | ("NodeService", "ListNodes" | "InspectNode")
        | ("NetworkService", "ListNetworks" | "InspectNetwork" | "ListLeases" | "InspectLease")
        | ("BalancerService", "ListServices" | "InspectService")
        | ("ExposureService", "ListExposures")
        | ("PolicyService", "ListPolicies" | "ListDrops")
        | ("AddressService", "ListAddresses")
        | ("WhyService", "Why")
        | ("ConnectionService", "ListConnections")
        | ("ContainerService", "DescribeContainers")
        | ("NameService", "QueryName")
        | ("DiagnosisService", "Examine" | "Ping")
        | ("EventService", "StreamEvents")
        | ("WatchService", "Watch")
        | ("grpc.health.v1.Health", _)
        | ("grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection", _) => {
            Needs::Role(Role::Viewer)
        }
        ("NodeService", "LabelNode" | "SetVoting")
        | ("BalancerService", "CreateService" | "DrainBackend" | "RemoveService" | "PublishPorts" | "UnpublishPorts")
        | ("PolicyService", "SetPolicyMode" | "SetEgressMode" | "CreateRule" | "CreateEgressRule" | "RemoveRules")
        | ("AddressService", "CreateAddress" | "RemoveAddress")
        | ("NetworkService", "CreateNetwork" | "ConfigureNetwork" | "RemoveNetwork") => Needs::Role(Role::Operator),
        ("ClusterService", "Configure" | "ConfigurePools" | "RotateAuthority" | "Lock" | "Backup")
        | ("NodeService", "RemoveNode" | "RotateKeys")
        | ("TakeoverService", "TakeOver")
        | ("TokenService" | "AdminService", _) => Needs::Role(Role::Admin),
        _ => Needs::Host,
    }
}

/// Middleware that checks each call and attaches the call's origin.
#[derive(Debug, Clone)]
pub(crate) struct Access<S> {
    pub(crate) daemon: Arc<Daemon>,
    pub(crate) inner: S,
}

impl<S, B, A> Service<http::Request<B>> for Access<S>
where
    S: Service<http::Request<B>, Response = http::Response<A>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
    B: Send + 'static,
    A: Default + Send + 'static,
{
    type Response = http::Response<A>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        // `poll_ready` has prepared only this service, not its clone. The clone serves the next call.
        let next = self.inner.clone();
        let mut inner = mem::replace(&mut self.inner, next);

        let daemon = self.daemon.clone();
        let caller = ApiUser::of(&request);
        let path = request.uri().path().to_owned();
        let answered = async move {
            match caller.check(&daemon, &path).await {
                Ok((origin, role)) => {
                    request.extensions_mut().insert(role);
                    request.extensions_mut().insert(origin);
                    inner.call(request).await
                }
                Err(refused) => Ok(tonic::Status::from(refused).into_http()),
            }
        };
        answered.boxed()
    }
}

/// Origin of a call.
enum ApiUser {
    /// Local user on the admin socket.
    Host(Option<Uid>),
    /// Remote caller with this address and public key.
    Remote(IpAddr, PublicKey),
}

impl ApiUser {
    fn of<B>(request: &http::Request<B>) -> Self {
        match request.extensions().get::<PresentedChain>() {
            Some(chain) => Self::Remote(chain.address.ip().to_canonical(), chain.key),
            None => {
                let credentials = request.extensions().get::<UdsConnectInfo>().and_then(|info| info.peer_cred);
                Self::Host(credentials.map(|credentials| Uid::from_raw(credentials.uid())))
            }
        }
    }

    /// Checks the caller's access. Returns the origin for the audit log, and the caller's role.
    async fn check(self, daemon: &Daemon, path: &str) -> Result<(Origin, Role), DaemonError> {
        let needs = needs(path);
        let (from, key) = match self {
            Self::Host(uid) => {
                // The audit log records no reads, so a read needs no user name.
                let needs_name = needs != Needs::Role(Role::Viewer);
                return Ok((local_origin(uid, needs_name).await, Role::Admin));
            }
            Self::Remote(from, key) => (from, key),
        };

        let member = daemon.try_member();
        if let (Some(member), Needs::Role(Role::Operator | Role::Admin)) = (&member, needs) {
            // A removal of the admin must take effect at once, even if this node's state is behind.
            member.refresh().await?;
        }

        let known = member.and_then(|member| {
            let state = member.replica();
            // A slow clock on this host must not prolong a certificate.
            let now = wall_clock().max(state.clock);
            Some((state.admin_with_key(&key)?.clone(), now))
        });
        allowed(known, needs, from).inspect_err(|error| warn!(%from, path, "refused a call: {}", error.message))
    }
}

/// Checks a remote call. `known`: the admin with the caller's key, and the present time.
fn allowed(known: Option<(Admin, Timestamp)>, needs: Needs, from: IpAddr) -> Result<(Origin, Role), DaemonError> {
    const NEW_CERTIFICATE_HINT: &str = "request another certificate: pontoon admin cert create";

    let Some((admin, now)) = known else {
        let message = "this cluster does not know the certificate, or the admin was removed".to_owned();
        return Err(DaemonError::new(ErrorKind::AdminUnknown, message, NEW_CERTIFICATE_HINT));
    };
    if now >= admin.until {
        let message = format!("the certificate of {} has expired", admin.name);
        return Err(DaemonError::new(ErrorKind::AdminEnded, message, NEW_CERTIFICATE_HINT));
    }

    match needs {
        Needs::Host => {
            let message = "this command affects the host of the daemon, and works only on that host".to_owned();
            let hint = "run the command on that host, without a context";
            Err(DaemonError::new(ErrorKind::HostOnly, message, hint))
        }
        Needs::Role(role) if admin.role < role => {
            let message = format!("{} has the role {}, but this call needs the role {role}", admin.name, admin.role);
            let hint = "ask an admin with this role, or request another role: pontoon admin cert create";
            Err(DaemonError::new(ErrorKind::RoleTooLow, message, hint))
        }
        Needs::Role(_) => Ok((Origin { who: admin.name, from: from.to_string() }, admin.role)),
    }
}

/// Returns the origin of a local call. The user name is looked up only with `by_name`, because the lookup may need the
/// network.
async fn local_origin(uid: Option<Uid>, by_name: bool) -> Origin {
    let who = match uid {
        None => "somebody".to_owned(),
        Some(uid) if uid.is_root() => "root".to_owned(),
        Some(uid) => {
            let lookup = move || if by_name { User::from_uid(uid).ok().flatten() } else { None };
            match tokio::task::spawn_blocking(lookup).await {
                Ok(Some(user)) => user.name,
                Ok(None) | Err(_) => format!("uid {uid}"),
            }
        }
    };

    Origin { who, from: "the admin socket".to_owned() }
}

/// Kinds of objects that only admins may see, because they contain secrets, hashes of secrets, or the audit log.
const ADMIN_KINDS: [ObjectKind; 4] = [ObjectKind::Token, ObjectKind::Admin, ObjectKind::Audited, ObjectKind::Listing];

/// Kinds that a watcher gets only on request. The audit log can have thousands of old entries. Listings can have secrets
/// in clear, and people paste the output of a watch into bug reports.
const ON_REQUEST_KINDS: [ObjectKind; 2] = [ObjectKind::Audited, ObjectKind::Listing];

/// Returns the kinds of objects to send to a watcher: the requested kinds, or by default all kinds that the role may
/// see, without [`ON_REQUEST_KINDS`]. Fails if the role may not see a requested kind.
pub(crate) fn kinds(wanted: Vec<i32>, role: Role) -> Result<Vec<i32>, DaemonError> {
    let may_watch = |kind: &i32| role == Role::Admin || !ADMIN_KINDS.map(i32::from).contains(kind);
    if let Some(kind) = wanted.iter().find(|kind| !may_watch(kind)) {
        let kind = ObjectKind::try_from(*kind).map_or_else(|_| kind.to_string(), |kind| kind.short_name());
        let message = format!("objects of kind {kind} need the role admin, but the caller has the role {role}");
        let hint = "watch other kinds, or request another role: pontoon admin cert create";
        return Err(DaemonError::new(ErrorKind::RoleTooLow, message, hint));
    }

    if !wanted.is_empty() {
        return Ok(wanted);
    }

    let known = (1..).map_while(|kind| ObjectKind::try_from(kind).ok()).filter(|kind| !ON_REQUEST_KINDS.contains(kind));
    Ok(known.map(i32::from).filter(may_watch).collect())
}

#[cfg(test)]
mod tests {
    use pontoon_store::model::id::AdminId;
    use prost::Message;

    use super::*;

    fn admin(role: Role) -> Admin {
        Admin {
            id: AdminId(7),
            name: "alice".into(),
            role,
            public_key: [7; 32],
            created: Timestamp(0),
            until: Timestamp(1_000),
        }
    }

    fn check_access(known: Option<(Admin, Timestamp)>, path: &str) -> Result<Origin, ErrorKind> {
        let access = allowed(known, needs(path), [192, 0, 2, 7].into());
        access.map(|(origin, _)| origin).map_err(|error| error.kind)
    }

    #[test]
    fn each_role_includes_the_rights_of_lower_roles() {
        const LIST: &str = "/pontoon.v1.NetworkService/ListNetworks";
        const CREATE: &str = "/pontoon.v1.NetworkService/CreateNetwork";
        const TOKEN: &str = "/pontoon.v1.TokenService/CreateToken";
        const LEAVE: &str = "/pontoon.v1.ClusterService/Leave";
        for (role, may) in [
            (Role::Viewer, [true, false, false, false]),
            (Role::Operator, [true, true, false, false]),
            (Role::Admin, [true, true, true, false]),
        ] {
            for (path, may) in [LIST, CREATE, TOKEN, LEAVE].into_iter().zip(may) {
                let reason = if path == LEAVE { ErrorKind::HostOnly } else { ErrorKind::RoleTooLow };
                let expected = if may { None } else { Some(reason) };
                assert_eq!(check_access(Some((admin(role), Timestamp(999))), path).err(), expected, "{role} {path}");
            }
        }
        let origin = Origin { who: "alice".into(), from: "192.0.2.7".into() };
        assert_eq!(check_access(Some((admin(Role::Viewer), Timestamp(999))), LIST), Ok(origin));
        assert_eq!(check_access(Some((admin(Role::Admin), Timestamp(1_000))), LIST), Err(ErrorKind::AdminEnded));
        assert_eq!(check_access(None, LIST), Err(ErrorKind::AdminUnknown));
        for path in ["/pontoon.v1.TokenService", "", "/", "/pontoon.v1.Raft/Append", "/x.TokenService/CreateToken/y"] {
            assert_eq!(
                check_access(Some((admin(Role::Admin), Timestamp(0))), path),
                Err(ErrorKind::HostOnly),
                "{path}"
            );
        }
    }

    /// Fails if `needs` does not list a new method. Only the methods in `expected` may be missing there, because only
    /// local callers may use these methods.
    #[test]
    fn local_only_methods_match_the_expected_list() {
        let files = prost_types::FileDescriptorSet::decode(pontoon_proto::DESCRIPTORS).unwrap();
        let is_public =
            |name: &str| pontoon_proto::ADMIN_SERVICES.split(' ').any(|of| of == format!("pontoon.v1.{name}"));
        let services = files.file.iter().flat_map(|file| &file.service).filter(|service| is_public(service.name()));
        let methods = services.flat_map(|service| {
            service.method.iter().map(|method| format!("/pontoon.v1.{}/{}", service.name(), method.name()))
        });
        let of_host: Vec<String> = methods.filter(|path| needs(path) == Needs::Host).collect();
        let expected = ["Init", "Join", "Move", "Leave", "Reset", "Unlock", "Restore", "Recover"]
            .map(|name| format!("ClusterService/{name}"));
        let expected = expected.into_iter().chain([
            "EndpointService/Attach".into(),
            "EndpointService/Detach".into(),
            "RuntimeService/StartContainer".into(),
            "RuntimeService/StopContainer".into(),
            "RuntimeService/StopContainerAtEnd".into(),
            "RuntimeService/CheckContainer".into(),
            "RuntimeService/CollectContainers".into(),
            "RuntimeService/CheckNetwork".into(),
            "RuntimeService/CreatePodmanNetwork".into(),
            "ExposureService/Expose".into(),
            "SingleService/Choose".into(),
        ]);
        assert_eq!(of_host, expected.map(|path| format!("/pontoon.v1.{path}")).collect::<Vec<_>>());
    }

    #[test]
    fn only_admins_watch_admin_objects() {
        let all: Vec<i32> = (1..=16).collect();
        assert_eq!(kinds(Vec::new(), Role::Admin).unwrap(), [&all[..9], &all[10..]].concat(), "but for what was done");
        let seen = kinds(Vec::new(), Role::Viewer).unwrap();
        assert_eq!(seen, [&all[..7], &all[10..]].concat());
        assert_eq!(kinds(vec![2, 3], Role::Viewer).unwrap(), [2, 3]);
        for kind in ADMIN_KINDS.map(i32::from) {
            assert_eq!(kinds(vec![2, kind], Role::Operator).unwrap_err().kind, ErrorKind::RoleTooLow);
            assert_eq!(kinds(vec![2, kind], Role::Admin).unwrap(), [2, kind]);
        }
    }

    #[test]
    fn listings_go_only_to_admins_who_ask_for_them() {
        let listing = i32::from(ObjectKind::Listing);

        for role in [Role::Viewer, Role::Operator, Role::Admin] {
            // The store takes an empty list for all kinds.
            let by_default = kinds(Vec::new(), role).unwrap();
            assert!(!by_default.is_empty() && !by_default.contains(&listing), "{role}");

            let refusal = kinds(vec![listing], role).err().map(|error| error.kind);
            assert_eq!(refusal, (role != Role::Admin).then_some(ErrorKind::RoleTooLow), "{role}");
        }
    }
}
