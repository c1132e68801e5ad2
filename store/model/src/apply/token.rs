//! Join tokens.

use std::time::Duration;

use pontoon_proto::v1;

use super::{Changing, ObjectKey};
use crate::audit;
use crate::codec::field::message;
use crate::command::{Action, AdmitNode, Outcome, RevokeToken, RotateToken};
use crate::hash::TokenHash;
use crate::id::TokenId;
use crate::level::TOKENS;
use crate::object::{Token, TokenRole};
use crate::rejection::{Reason, Rejection};
use crate::state::State;
use crate::time::{Timestamp, millis};

/// Maximum number of tokens.
const MAX_TOKENS: usize = 1_000;
/// Time before an expired or revoked token is deleted: one week. Until then, joining hosts get the exact reason of the
/// rejection.
const KEEP: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Hint for a rejected token.
const NEW_TOKEN_HINT: &str = "make a new one with `pontoon token create` on a node of the cluster";

/// Arguments of [`crate::command::Command::CreateToken`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateToken {
    /// SHA-256 of the secret.
    pub hash: TokenHash,
    /// Role of the nodes that join with the token.
    pub role: TokenRole,
    /// Number of hosts that may join with the token.
    pub uses: u32,
    /// Lifetime.
    pub life: Duration,
}

message!(CreateToken = v1::CreateToken, "create_token" { hash, role, uses, life: life_ms });

impl Action for CreateToken {
    fn feature_level(&self) -> u32 {
        TOKENS
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("made", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let refuse = |message: String, hint: &str| Err(Rejection::new(Reason::InvalidToken, message, hint));

        if !(1..=Token::MAX_USES).contains(&self.uses) {
            let message = format!("a token cannot be for {} hosts", self.uses);
            return refuse(message, "use 1 to 1000: each host that joins counts");
        }
        if !Token::LIFE.contains(&self.life) {
            return refuse(format!("a token cannot last {} ms", millis(self.life)), "use 1s to 8760h (a year)");
        }

        let now = change.now;
        let is_outdated = |token: &&Token| token.revoked.unwrap_or(token.until) + KEEP <= now;
        let forgotten: Vec<_> = change.state.tokens.values().filter(is_outdated).map(Token::id).collect();
        if change.state.tokens.len() - forgotten.len() >= MAX_TOKENS {
            let message = format!("there are {MAX_TOKENS} tokens already");
            return refuse(
                message,
                "they are forgotten a week after they end: use those that there are, or longer ones",
            );
        }
        if change.state.tokens.contains_key(&self.hash.id()) {
            return refuse("there is such a token already".to_owned(), "use another secret");
        }

        for id in forgotten {
            change.delete(ObjectKey::Token(id));
        }

        let token = Token {
            hash: self.hash,
            role: self.role,
            uses: self.uses,
            used: 0,
            created: now,
            until: now + self.life,
            revoked: None,
        };
        change.put(token.clone());
        Ok(Outcome::Token(token))
    }
}

message!(RevokeToken = v1::RevokeToken, "revoke_token" { token: id });

impl Action for RevokeToken {
    fn feature_level(&self) -> u32 {
        TOKENS
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("revoked", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { token: id } = *self;
        let mut token = change.token(id)?.clone();
        if token.revoked.is_none() {
            token.revoked = Some(change.now);
            change.put(token.clone());
        }
        Ok(Outcome::Token(token))
    }
}

message!(RotateToken = v1::RotateToken, "rotate_token" { token: id, hash });

impl Action for RotateToken {
    fn feature_level(&self) -> u32 {
        TOKENS
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        audit::describe("rotated a token to", outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let Self { token: id, hash } = *self;
        let Token { role, uses, created, until, .. } = *change.token(id)?;
        let made = CreateToken { hash, role, uses, life: until.since(created) }.apply(change)?;
        // A token that expired long ago is already deleted.
        if change.state.tokens.contains_key(&id) {
            RevokeToken { token: id }.apply(change)?;
        }
        Ok(made)
    }
}

impl Changing<'_> {
    fn token(&self, id: TokenId) -> Result<&Token, Rejection> {
        let missing =
            || Rejection::new(Reason::TokenNotFound, format!("there is no token {id}"), "see `pontoon token ls`");
        self.state.tokens.get(&id).ok_or_else(missing)
    }
}

impl State {
    /// Returns the token for an admission. Returns `None` if the cluster was founded by a version without join tokens.
    pub(super) fn token_of(&self, admit: &AdmitNode, now: Timestamp) -> Result<Option<&Token>, Rejection> {
        let refuse = |reason: Reason, why: String, hint: &str| {
            Err(Rejection::new(reason, format!("node {} cannot be admitted: {why}", admit.name), hint))
        };

        match &self.cluster {
            Some(cluster) if cluster.authorities.is_empty() => return Ok(None),
            Some(_) => {}
            None => {
                let why = "this node does not know its cluster yet".to_owned();
                return refuse(Reason::NotFounded, why, "try again in a moment, or ask another node");
            }
        }

        let known = admit.token.and_then(|hash| {
            let token = self.tokens.get(&hash.id())?;
            (token.hash == hash).then_some(token)
        });
        let Some(token) = known else {
            let why = "its token is none that this cluster knows".to_owned();
            return refuse(Reason::TokenUnknown, why, NEW_TOKEN_HINT);
        };

        let id = token.id();
        if token.revoked.is_some() {
            return refuse(Reason::TokenRevoked, format!("token {id} was revoked"), NEW_TOKEN_HINT);
        }
        if now >= token.until {
            let ago = now.since(token.until).as_secs();
            return refuse(Reason::TokenExpired, format!("token {id} ended {ago} s ago"), NEW_TOKEN_HINT);
        }
        if token.used >= token.uses {
            let hosts = if token.uses == 1 { "1 host".to_owned() } else { format!("{} hosts", token.uses) };
            let why = format!("token {id} is used up: it was for {hosts}");
            return refuse(Reason::TokenUsedUp, why, NEW_TOKEN_HINT);
        }
        if token.role == TokenRole::Observer && admit.voter_only {
            let why = format!("token {id} makes nodes that do not vote, and --voter-only one that does nothing else");
            return refuse(Reason::TokenRole, why, "leave out --voter-only, or use a token of role voter");
        }
        Ok(Some(token))
    }
}
