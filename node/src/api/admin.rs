//! Remote administrators, and the audit log.

use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1::admin_service_server::AdminService;
use pontoon_proto::{ContextFile, v1};
use pontoon_store::model::admin::{Admin, CreateAdmin, Origin, Role};
use pontoon_store::model::command::{Command, ECDSA_ADMINS, Outcome};
use pontoon_store::model::id::AdminId;
use pontoon_store::model::rejection::Reason;
use pontoon_store::{AdminKey, Certificate, KeyError, NodeKey, error_chain};
use ring::rand::SystemRandom;
use ring::signature::Ed25519KeyPair;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use super::access::origin;
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::lifecycle::lock::no_key;
use crate::member::Member;
use crate::member::read::ReadExtent;

/// Default number of listed audit entries.
const DEFAULT_AUDIT_LIMIT: usize = 100;

/// Admin service of the admin API.
#[derive(Debug)]
pub struct Admins(pub Arc<Daemon>);

#[tonic::async_trait]
impl AdminService for Admins {
    async fn create_admin(
        &self,
        request: Request<v1::CreateAdminRequest>,
    ) -> Result<Response<v1::CreateAdminResponse>, Status> {
        let (member, origin) = (self.0.member()?, origin(&request));
        let work = async move { create(&member, request.into_inner(), origin.as_ref()).await };
        Ok(Response::new(super::to_the_end(work).await?))
    }

    async fn list_admins(
        &self,
        request: Request<v1::ListAdminsRequest>,
    ) -> Result<Response<v1::ListAdminsResponse>, Status> {
        let member = self.0.member()?;
        let freshness = member.read_own(request.into_inner().read).await;
        let state = member.store().state();
        let mut admins: Vec<v1::Admin> = state.admins.values().map(Into::into).collect();
        admins.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Response::new(v1::ListAdminsResponse { admins, freshness: Some(freshness.of(&state)) }))
    }

    async fn remove_admin(
        &self,
        request: Request<v1::RemoveAdminRequest>,
    ) -> Result<Response<v1::RemoveAdminResponse>, Status> {
        let (member, origin) = (self.0.member()?, origin(&request));
        Ok(Response::new(remove(&member, &request.into_inner().admin, origin.as_ref()).await?))
    }

    async fn list_audit(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> Result<Response<v1::ListAuditResponse>, Status> {
        let v1::ListAuditRequest { limit, read } = request.into_inner();
        let limit = if limit == 0 { DEFAULT_AUDIT_LIMIT } else { limit as usize };
        let member = self.0.member()?;
        let freshness = member.read(read, ReadExtent::Audit).await;
        let state = freshness.replica(&member);
        let mut audit: Vec<v1::Audited> = state.audit.values().rev().take(limit).map(Into::into).collect();
        audit.reverse();
        Ok(Response::new(v1::ListAuditResponse { audit, freshness: Some(freshness.of(&state)) }))
    }
}

/// Creates an admin with a new key. Only the answer contains the private key.
pub(crate) async fn create(
    member: &Member,
    request: v1::CreateAdminRequest,
    origin: Option<&Origin>,
) -> Result<v1::CreateAdminResponse, DaemonError> {
    let role = match request.role() {
        v1::Role::Viewer => Role::Viewer,
        v1::Role::Operator => Role::Operator,
        v1::Role::Admin => Role::Admin,
        v1::Role::Unspecified => {
            let message = format!("no role was given for {}", request.name);
            return Err(DaemonError::new(Reason::InvalidAdmin, message, "use --role viewer, operator or admin"));
        }
    };
    member.store().can_certify().map_err(|error| no_key(&error))?;
    let life = if request.life_ms == 0 { Admin::DEFAULT_LIFE } else { Duration::from_millis(request.life_ms) };
    let ecdsa = member.store().state().has_level(ECDSA_ADMINS).then(AdminKey::generate).transpose();
    let ecdsa = ecdsa.map_err(|error| DaemonError::bug(format!("cannot create a key: {}", error_chain(&error))))?;
    let (document, public_key) = ecdsa.as_ref().map_or_else(ed25519_key, |key| Ok((key.pkcs8(), key.digest())))?;
    let wanted = CreateAdmin { name: request.name, role, public_key, life };
    let admin = match member.propose(Command::CreateAdmin(wanted), origin).await? {
        Outcome::Admin(admin) => admin,
        other => return Err(DaemonError::unexpected(&other)),
    };
    let store = member.store();
    match ecdsa.map_or_else(|| store.certify_admin(&admin), |key| store.certify_admin_key(&admin, &key)) {
        Ok(certificate) => {
            let context = context_file(member, &admin, certificate, document).to_string();
            Ok(v1::CreateAdminResponse { admin: Some((&admin).into()), context })
        }
        Err(error) => {
            // Remove the admin, because nobody has the private key. The name is then free again.
            member.propose(Command::RemoveAdmin(admin.id), origin).await?;
            Err(no_key(&error))
        }
    }
}

/// Removes an admin, which ends their access.
pub(crate) async fn remove(
    member: &Member,
    wanted: &str,
    origin: Option<&Origin>,
) -> Result<v1::RemoveAdminResponse, DaemonError> {
    let find = async |end| {
        let admin = {
            let state = member.store().state();
            let named = state.admins.values().find(|admin| admin.name == wanted);
            named.or_else(|| state.admins.get(&AdminId(wanted.parse().ok()?))).map(|admin| admin.id)
        };
        let admin = admin.ok_or_else(|| {
            let message = format!("there is no admin {wanted:?}");
            let hint = "see `pontoon admin cert ls`";
            DaemonError::new(Reason::AdminNotFound, message, hint)
        })?;
        member.propose_until(end, Command::RemoveAdmin(admin), origin).await
    };
    match member.write_named(wanted, find).await? {
        Outcome::Admin(admin) => Ok(v1::RemoveAdminResponse { admin: Some((&admin).into()) }),
        other => Err(DaemonError::unexpected(&other)),
    }
}

/// Creates a key pair for a cluster with older members. Returns the PKCS #8 document and the public key.
fn ed25519_key() -> Result<(Zeroizing<Vec<u8>>, [u8; 32]), DaemonError> {
    let no_random = |_| DaemonError::bug("the system returned no random numbers");
    let made = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).map_err(no_random)?;
    let document = Zeroizing::new(made.as_ref().to_vec());
    let unusable = |error: KeyError| DaemonError::bug(format!("the new key is unusable: {}", error_chain(&error)));
    let public = NodeKey::from_pkcs8(&document).map_err(unusable)?.public();
    Ok((document, public))
}

/// Returns the context file for an admin's client.
fn context_file(member: &Member, admin: &Admin, certificate: Certificate, document: Zeroizing<Vec<u8>>) -> ContextFile {
    let state = member.store().state();
    ContextFile {
        cluster: member.cluster().to_string(),
        admin: admin.name.clone(),
        role: admin.role.to_string(),
        until: admin.until.into(),
        addresses: super::addresses(&state, member).map(|address| address.to_string()).collect(),
        certificate: certificate.own,
        authorities: certificate.authorities,
        key: document,
    }
}
