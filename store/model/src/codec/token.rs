//! Messages for join tokens and for the certificate authority.

use std::time::Duration;

use pontoon_proto::v1;

use crate::command::{CreateToken, RotateAuthority};
use crate::hash::TokenHash;
use crate::id::TokenId;
use crate::object::{Token, TokenRole};
use crate::time::{Timestamp, millis};

use super::error::{CodecError, invalid, parse};

impl From<TokenRole> for v1::TokenRole {
    fn from(role: TokenRole) -> Self {
        match role {
            TokenRole::Voter => Self::Voter,
            TokenRole::Observer => Self::Observer,
        }
    }
}

impl From<&Token> for v1::Token {
    fn from(token: &Token) -> Self {
        Self {
            id: token.id().to_string(),
            hash: token.hash.0.to_vec(),
            role: v1::TokenRole::from(token.role).into(),
            uses: token.uses,
            used: token.used,
            created_ms: token.created.0,
            until_ms: token.until.0,
            revoked_ms: token.revoked.map_or(0, |revoked| revoked.0),
        }
    }
}

impl TryFrom<v1::Token> for Token {
    type Error = CodecError;

    fn try_from(token: v1::Token) -> Result<Self, CodecError> {
        Ok(Self {
            hash: hash("token", &token.hash)?,
            role: role("token", token.role)?,
            uses: token.uses,
            used: token.used,
            created: Timestamp(token.created_ms),
            until: Timestamp(token.until_ms),
            revoked: (token.revoked_ms != 0).then_some(Timestamp(token.revoked_ms)),
        })
    }
}

impl From<&CreateToken> for v1::CreateToken {
    fn from(wanted: &CreateToken) -> Self {
        Self {
            hash: wanted.hash.0.to_vec(),
            role: v1::TokenRole::from(wanted.role).into(),
            uses: wanted.uses,
            life_ms: millis(wanted.life),
        }
    }
}

impl TryFrom<v1::CreateToken> for CreateToken {
    type Error = CodecError;

    fn try_from(wanted: v1::CreateToken) -> Result<Self, CodecError> {
        const WHAT: &str = "create_token";
        Ok(Self {
            hash: hash(WHAT, &wanted.hash)?,
            role: role(WHAT, wanted.role)?,
            uses: wanted.uses,
            life: Duration::from_millis(wanted.life_ms),
        })
    }
}

impl From<&RotateAuthority> for v1::RotateAuthority {
    fn from(new: &RotateAuthority) -> Self {
        let RotateAuthority { certificate, cross_signed, sealed_key, locks } = new.clone();
        Self { certificate, crossed: cross_signed, sealed_key, locks }
    }
}

impl From<v1::RotateAuthority> for RotateAuthority {
    fn from(new: v1::RotateAuthority) -> Self {
        let v1::RotateAuthority { certificate, crossed, sealed_key, locks } = new;
        Self { certificate, cross_signed: crossed, sealed_key, locks }
    }
}

fn role(what: &'static str, role: i32) -> Result<TokenRole, CodecError> {
    match v1::TokenRole::try_from(role) {
        Ok(v1::TokenRole::Voter) => Ok(TokenRole::Voter),
        Ok(v1::TokenRole::Observer) => Ok(TokenRole::Observer),
        Ok(v1::TokenRole::Unspecified) | Err(_) => Err(invalid(what, "role", &role.to_string(), "a token's role")),
    }
}

pub(super) fn hash(what: &'static str, hash: &[u8]) -> Result<TokenHash, CodecError> {
    hash.try_into().map(TokenHash).map_err(|_| invalid(what, "hash", &format!("{} bytes", hash.len()), "32 bytes"))
}

pub(super) fn token_id(what: &'static str, id: &str) -> Result<TokenId, CodecError> {
    parse(what, "id", id, "16 hexadecimal digits")
}
