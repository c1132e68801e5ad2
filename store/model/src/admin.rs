//! Admins, who may administer the cluster remotely: the object, its messages and its commands.

use std::convert::Infallible;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use pontoon_proto::{ShellCommand, v1};

use crate::apply::Changing;
pub use crate::audit::{Audited, Origin};
use crate::codec::field::{enumeration, field, message};
use crate::command::{Action, Outcome};
use crate::id::AdminId;
use crate::kind::{Interest, Kind};
use crate::level::{MOVES, PERSONAL_NAMES};
use crate::name;
use crate::rejection::{Reason, Rejection};
use crate::state::{ObjectKey, State};
use crate::time::{Timestamp, millis};

/// Maximum number of admins.
const MAX_ADMINS: usize = 1_000;

/// Permissions of an admin. Each role includes the permissions of the previous roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Read-only access.
    Viewer,
    /// Management of networks, labels and votes.
    Operator,
    /// Full access.
    Admin,
}

enumeration!(Role = v1::Role, "a role that this version knows" { Viewer, Operator, Admin });

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        })
    }
}

/// An admin: a person who may administer the cluster remotely with a registered key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admin {
    /// Log index of the creation.
    pub id: AdminId,
    /// Name.
    pub name: String,
    /// Role.
    pub role: Role,
    /// Ed25519 public key, or the digest of an ECDSA key.
    pub public_key: [u8; 32],
    /// Creation time.
    pub created: Timestamp,
    /// Expiry.
    pub until: Timestamp,
}

impl Admin {
    /// Allowed lifetime: one minute to ten years.
    pub const LIFE: RangeInclusive<Duration> = Duration::from_secs(60)..=Duration::from_secs(10 * 365 * 24 * 3_600);
    /// Default lifetime: 90 days.
    pub const DEFAULT_LIFE: Duration = Duration::from_secs(90 * 24 * 3_600);

    fn has_expired(&self, now: Timestamp) -> bool {
        self.until <= now
    }
}

message!(Admin = v1::Admin, "admin" { id, name, role, public_key, created: created_ms, until: until_ms });

impl Kind for Admin {
    type Key = AdminId;

    fn key(&self) -> Self::Key {
        self.id
    }

    /// Every node checks the role of a remote admin against its own state.
    fn concerns(_: Self::Key, _: Option<&Self>, _: Interest<'_>) -> bool {
        true
    }
}

/// Arguments of [`crate::command::Command::CreateAdmin`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateAdmin {
    /// Name.
    pub name: String,
    /// Role.
    pub role: Role,
    /// Ed25519 public key, or the digest of an ECDSA key.
    pub public_key: [u8; 32],
    /// Lifetime.
    pub life: Duration,
}

message!(CreateAdmin = v1::CreateAdmin, "create_admin" { name, role, public_key, life: life_ms });

impl Action for CreateAdmin {
    fn feature_level(&self) -> u32 {
        if name::is_personal(&self.name) { PERSONAL_NAMES } else { MOVES }
    }

    fn audit(&self, _: &Outcome) -> Option<String> {
        Some(format!("let in {} as {}", self.name, self.role))
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let now = change.now;
        self.check_arguments(&change.state)?;
        self.check_conflicts(&change.state, now)?;

        for id in self.displaced_admins(&change.state, now) {
            change.delete(ObjectKey::Admin(id));
        }

        let admin = Admin {
            id: AdminId::at(change.entry_index),
            name: self.name.clone(),
            role: self.role,
            public_key: self.public_key,
            created: now,
            until: now + self.life,
        };
        change.put(admin.clone());
        Ok(Outcome::Admin(admin))
    }
}

impl CreateAdmin {
    /// Checks the name and the lifetime.
    fn check_arguments(&self, state: &State) -> Result<(), Rejection> {
        // A personal name, such as a mail address, need not follow the rules for the names of other objects.
        let is_personal = state.has_level(PERSONAL_NAMES) && name::is_personal(&self.name);
        if !is_personal {
            name::check("admin", &self.name, name::MAX_NAME)?;
        }

        if !Admin::LIFE.contains(&self.life) {
            let message = format!("admin {} cannot be let in for {} ms", self.name, millis(self.life));
            return Err(Rejection::new(Reason::InvalidAdmin, message, "use 1m to 3650d (ten years)"));
        }
        Ok(())
    }

    /// Checks that the name and the key are free, and that the cluster has room for another admin.
    fn check_conflicts(&self, state: &State, now: Timestamp) -> Result<(), Rejection> {
        let valid_admins = || state.admins.values().filter(|admin| !admin.has_expired(now));

        if let Some(other) = valid_admins().find(|admin| admin.name == self.name) {
            let message = format!("there is an admin {} already", other.name);
            let remove = ShellCommand::new("pontoon admin cert rm").arg(&other.name);
            let hint = format!("use another name, or lock that one out with `{remove}`");
            return Err(Rejection::new(Reason::AdminNameTaken, message, hint));
        }

        if state.admin_with_key(&self.public_key).is_some() {
            let message = format!("admin {} cannot have that key: another has it", self.name);
            return Err(Rejection::new(Reason::InvalidAdmin, message, "use another key"));
        }

        if valid_admins().count() >= MAX_ADMINS {
            let message = format!("there are {MAX_ADMINS} admins already");
            let hint = "see `pontoon admin cert ls`, and lock some out";
            return Err(Rejection::new(Reason::InvalidAdmin, message, hint));
        }
        Ok(())
    }

    /// Returns the expired admins to remove: admins with the new admin's name, and the oldest if the table is full.
    fn displaced_admins(&self, state: &State, now: Timestamp) -> Vec<AdminId> {
        let expired_admins = || state.admins.values().filter(|admin| admin.has_expired(now));

        let namesakes = expired_admins().filter(|admin| admin.name == self.name);
        let evicted = if state.admins.len() >= MAX_ADMINS { expired_admins().next() } else { None };
        namesakes.chain(evicted).map(|admin| admin.id).collect()
    }
}

// The only argument of the command is the admin's id, so the id itself is the action.
field!(AdminId as v1::RemoveAdmin, Infallible, |id| v1::RemoveAdmin { id: id.0 }, |wire| Ok(Self(wire.id)));

/// [`crate::command::Command::RemoveAdmin`].
impl Action for AdminId {
    fn feature_level(&self) -> u32 {
        MOVES
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        let Outcome::Admin(admin) = outcome else { return None };
        Some(format!("locked out {} as {}", admin.name, admin.role))
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let id = *self;
        let Some(admin) = change.state.admins.get(&id).cloned() else {
            let message = format!("there is no admin {id}");
            return Err(Rejection::new(Reason::AdminNotFound, message, "see `pontoon admin cert ls`"));
        };

        change.delete(ObjectKey::Admin(id));
        Ok(Outcome::Admin(admin))
    }
}
