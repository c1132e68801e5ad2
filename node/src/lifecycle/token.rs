//! Join tokens.

use std::net::SocketAddr;
use std::time::Duration;

use pontoon_proto::{JoinToken, Secret};
use pontoon_store::model::command::{Command, CreateToken};
use pontoon_store::model::hash::TokenHash;
use pontoon_store::model::object::{Token, TokenRole};

/// Creates a token with a random secret for the cluster of this authority.
pub(crate) fn random(authority: &[u8], addresses: Vec<SocketAddr>) -> JoinToken {
    JoinToken { digest: JoinToken::digest_of(authority), secret: Secret::new(rand::random()), addresses }
}

/// Returns the command that adds a token to the cluster. 0 means the default for `uses` and `life`.
pub(crate) fn creation(token: &JoinToken, role: TokenRole, uses: u32, life: Duration) -> Command {
    let uses = if uses == 0 { 1 } else { uses };
    let life = if life.is_zero() { Token::DEFAULT_LIFE } else { life };
    Command::CreateToken(CreateToken { hash: TokenHash(token.secret.hash()), role, uses, life })
}
