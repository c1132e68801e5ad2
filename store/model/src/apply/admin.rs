//! Admins, who may administer the cluster remotely, and the audit log.

use crate::admin::{Admin, Audited, CreateAdmin, Origin, describe};
use crate::command::{AS_WRITTEN, Command, MOVES, Outcome, PERSONAL_NAMES};
use crate::entry::RequestId;
use crate::id::AdminId;
use crate::name;
use crate::rejection::{Reason, Rejection};
use crate::time::millis;

use super::{Change, Changing};

/// Maximum number of admins.
const MAX_ADMINS: usize = 1_000;
/// Maximum length of each text in an [`Origin`], in bytes.
const MAX_ORIGIN: usize = 128;

impl Changing<'_> {
    pub(super) fn create_admin(&mut self, wanted: &CreateAdmin) -> Result<Outcome, Rejection> {
        if !(self.state.has_level(PERSONAL_NAMES) && name::is_personal(&wanted.name)) {
            name::check("admin", &wanted.name, name::MAX_NAME)?;
        }
        if !Admin::LIFE.contains(&wanted.life) {
            let message = format!("admin {} cannot be let in for {} ms", wanted.name, millis(wanted.life));
            return Err(Rejection::new(Reason::InvalidAdmin, message, "use 1m to 3650d (ten years)"));
        }
        let now = self.now;
        let mut known = self.state.admins.values();
        if let Some(other) = known.find(|admin| admin.name == wanted.name && admin.until > now) {
            let message = format!("there is an admin {} already", other.name);
            let hint = format!("use another name, or lock that one out with `pontoon admin cert rm {}`", other.name);
            return Err(Rejection::new(Reason::AdminNameTaken, message, hint));
        }
        if self.state.admin_with_key(&wanted.public_key).is_some() {
            let message = format!("admin {} cannot have that key: another has it", wanted.name);
            return Err(Rejection::new(Reason::InvalidAdmin, message, "use another key"));
        }
        // Expired admins are removed if a new admin has the same name, or if the maximum number is reached.
        let ended: Vec<AdminId> = self.state.admins.values().filter(|admin| admin.until <= now).map(|a| a.id).collect();
        if self.state.admins.len() - ended.len() >= MAX_ADMINS {
            let message = format!("there are {MAX_ADMINS} admins already");
            return Err(Rejection::new(
                Reason::InvalidAdmin,
                message,
                "see `pontoon admin cert ls`, and lock some out",
            ));
        }
        let gone = |admin: &&Admin| admin.until <= now && admin.name == wanted.name;
        let gone = self.state.admins.values().filter(gone).map(|admin| admin.id);
        let evicted = if self.state.admins.len() >= MAX_ADMINS { ended.first().copied() } else { None };
        for id in gone.chain(evicted).collect::<Vec<_>>() {
            self.change(Change::Admin(id), |state| state.admins.remove(&id));
        }
        let admin = Admin {
            id: AdminId::at(self.entry_index),
            name: wanted.name.clone(),
            role: wanted.role,
            public_key: wanted.public_key,
            created: now,
            until: now + wanted.life,
        };
        self.put_admin(admin.clone());
        Ok(Outcome::Admin(admin))
    }

    pub(super) fn remove_admin(&mut self, id: AdminId) -> Result<Outcome, Rejection> {
        let Some(admin) = self.state.admins.get(&id).cloned() else {
            let message = format!("there is no admin {id}");
            return Err(Rejection::new(Reason::AdminNotFound, message, "see `pontoon admin cert ls`"));
        };
        self.change(Change::Admin(id), |state| state.admins.remove(&id));
        Ok(Outcome::Admin(admin))
    }

    /// Adds an entry to the audit log if the command has an author.
    pub(super) fn audit(&mut self, request: RequestId, origin: Option<&Origin>, command: &Command, outcome: &Outcome) {
        let level = if matches!(command, Command::StopEndpoint { .. }) { AS_WRITTEN } else { MOVES };
        let known = self.state.has_level(level);
        let (true, Some(origin), Some(what)) = (known, origin, describe(command, outcome)) else { return };
        let Origin { who, from } = origin;
        let origin = Origin { who: cut(who), from: cut(from) };
        let (index, time) = (self.entry_index, self.now);
        self.put_audited(Audited { index, time, node: request.node, origin, what });
        let more = self.state.audit.len().saturating_sub(Audited::MAX_ENTRIES);
        for oldest in self.state.audit.keys().copied().take(more).collect::<Vec<_>>() {
            self.change(Change::Audited(oldest), |state| state.audit.remove(&oldest));
        }
    }

    pub(super) fn put_admin(&mut self, admin: Admin) {
        self.change(Change::Admin(admin.id), |state| state.admins.insert(admin.id, admin));
    }

    pub(super) fn put_audited(&mut self, audited: Audited) {
        self.change(Change::Audited(audited.index), |state| state.audit.insert(audited.index, audited));
    }
}

fn cut(text: &str) -> String {
    let mut text = text.replace(char::is_control, "");
    text.truncate(text.floor_char_boundary(MAX_ORIGIN));
    text.shrink_to_fit();
    text
}
