//! `pontoon token`.

use jiff::Timestamp;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{Token, TokenRole};

use super::{Listing, ago, has_passed, name};
use crate::args::lists;

/// Formats all tokens.
pub(crate) fn list(tokens: &[Token], now: Timestamp) -> Listing {
    let rows = tokens.iter().map(|token| {
        let uses = format!("{}/{}", token.used, token.uses);
        [token.id.clone(), name::<TokenRole>(token.role), uses, state(token, now), ago(token.created_ms, now)]
    });
    Listing::new(lists::TOKENS, rows, tokens.iter().map(|token| token.id.clone()))
}

/// Returns the state of a token: valid, or the reason why hosts cannot join with the token.
pub(crate) fn state_name(token: &Token, now: Timestamp) -> &'static str {
    if token.revoked_ms != 0 {
        "revoked"
    } else if has_passed(token.until_ms, now) {
        "ended"
    } else if token.used >= token.uses {
        "used"
    } else {
        "valid"
    }
}

fn state(token: &Token, now: Timestamp) -> String {
    match state_name(token, now) {
        "revoked" => format!("revoked {}", ago(token.revoked_ms, now)),
        "ended" => format!("ended {}", ago(token.until_ms, now)),
        "used" => "used up".to_owned(),
        _ => format!("ends {}", ago(token.until_ms, now)),
    }
}

/// Formats a new token, with instructions for joining.
pub(crate) fn made(join_token: &str, token: Option<&Token>, now: Timestamp) -> String {
    let token = token.cloned().unwrap_or_default();
    let ends = ago(token.until_ms, now);
    format!(
        "{}\n\nToken {} ends {ends}. Pontoon does not show the token again.\n",
        invite(join_token, token.uses),
        token.id
    )
}

/// Formats the instructions for joining with a token.
pub(crate) fn invite(join_token: &str, uses: u32) -> String {
    let hosts = if uses == 1 { "another host".to_owned() } else { format!("up to {uses} hosts") };
    let join = ShellCommand::new("pontoon join").arg(join_token);
    format!("To add {hosts}, run this command there:\n\n    {join}")
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::{InitResponse, Node};

    use super::*;
    use crate::render::cluster;

    const HOUR: u64 = 3_600_000;
    const NOW_MS: u64 = 1_772_366_400_000;

    fn now() -> Timestamp {
        Timestamp::from_millisecond(NOW_MS.cast_signed()).unwrap()
    }

    fn token(id: &str) -> Token {
        Token {
            id: id.into(),
            role: TokenRole::Voter.into(),
            uses: 3,
            used: 1,
            created_ms: NOW_MS - HOUR,
            until_ms: NOW_MS + 23 * HOUR,
            ..Token::default()
        }
    }

    #[test]
    fn a_new_cluster_says_how_to_join_it() {
        let node = Node { name: "host1".into(), id: 1, ..Node::default() };
        let answer = InitResponse {
            warnings: Vec::new(),
            cluster_id: "00ff".into(),
            node: Some(node),
            join_token: "PTN1-ABC".into(),
        };
        let expected = "\
Created cluster 00ff with node host1 (id 1).

To add another host, run this command there:

    pontoon join PTN1-ABC

This token is valid for 24 hours. For more tokens, run pontoon token create.
";
        assert_eq!(cluster::init(&answer, 1), expected);
        assert!(cluster::init(&answer, 2).contains("To add up to 2 hosts, run this command there:"));
    }

    #[test]
    fn a_new_token_says_how_to_join_with_it() {
        let expected = "\
To add up to 3 hosts, run this command there:

    pontoon join PTN1-ABC

Token 0011 ends in 23 hours. Pontoon does not show the token again.
";
        assert_eq!(made("PTN1-ABC", Some(&token("0011")), now()), expected);
    }

    #[test]
    fn tokens_say_whether_one_can_join_with_them() {
        let tokens = [
            token("good"),
            Token { used: 3, ..token("used") },
            Token { until_ms: NOW_MS, ..token("ended") },
            Token { revoked_ms: NOW_MS - HOUR, role: TokenRole::Observer.into(), ..token("revoked") },
        ];
        let expected = "\
ID        ROLE       USED   STATE                CREATED
good      voter      1/3    ends in 23 hours     1 hour ago
used      voter      3/3    used up              1 hour ago
ended     voter      1/3    ended 0 seconds ago  1 hour ago
revoked   observer   1/3    revoked 1 hour ago   1 hour ago
";
        let words = |text: &str| {
            text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>()
        };
        assert_eq!(words(&list(&tokens, now()).text()), words(expected));
    }
}
