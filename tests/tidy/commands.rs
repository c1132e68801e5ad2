//! Rule for printed commands: `ShellCommand` adds each variable part, because plain formatting does not quote.

use crate::files::{Tree, strings};
use crate::{expect_found, expect_none};

/// Folders with the code of the product.
const PRODUCT: [&str; 7] =
    ["cli/src/", "cli/plugins/src/", "node/src/", "node/rules/src/", "proto/src/", "store/src/", "store/model/src/"];

/// Starts of commands, separated by commas. `ip` alone would also match the rules of nftables.
const COMMANDS: &str = "pontoon,docker,nft,iptables,ip6tables,iptables-legacy,iptables-nft,ufw,firewall-cmd,ip link,\
                        ip route,ip addr,ip address,ip rule,ip netns,nsenter,sysctl,systemctl,journalctl,modprobe,\
                        ethtool,ss,ping,echo,chmod,chown,mkdir,mv,rm,sudo,usermod";

/// Words that end a command within a sentence, as in "run pontoon doctor on {node}".
const PROSE: &str = "and or on at in of for with to if when here there first is has does cannot lists shows";

/// Returns the strings of the product that format a value into a command.
fn formatted_commands(tree: &Tree) -> Vec<String> {
    let is_product = |path: &str| PRODUCT.iter().any(|folder| path.starts_with(folder)) && !path.contains("tests");

    let mut found = Vec::new();
    for (path, text) in tree.ending(".rs").filter(|(path, _)| is_product(path)) {
        let without_tests = text.split("\nmod tests {").next().unwrap_or_default();
        for string in strings(without_tests).into_iter().filter(|string| has_formatted_command(string)) {
            found.push(format!("{path}: build the command with ShellCommand: {string}"));
        }
    }
    found
}

fn has_formatted_command(string: &str) -> bool {
    let text = string.replace("\\\n", "").replace("\\n", ";").replace("{{", "");
    let text = text.replace(". ", ";").replace(": ", ";").replace(", ", ";");

    text.split([';', '(', ')', '`']).any(|clause| {
        let words: Vec<&str> = clause.split([' ', '"']).filter(|word| !word.is_empty()).collect();
        let mut phrases = words.split(|word| PROSE.split(' ').any(|prose| prose == *word));
        phrases.any(has_value_after_command)
    })
}

fn has_value_after_command(words: &[&str]) -> bool {
    let Some(last_value) = words.iter().rposition(|word| word.contains('{')) else { return false };
    let before = format!(" {} ", words[..last_value].join(" "));
    COMMANDS.split(',').any(|command| before.contains(&format!(" {command} ")))
}

#[test]
fn no_command_is_built_by_plain_formatting() {
    expect_none(&formatted_commands(&Tree::read()));
}

#[test]
fn a_formatted_command_is_found() {
    for (bad, good) in [
        (r#""run pontoon policy mode {name} enforce""#, r#""run pontoon doctor on {node}""#),
        (r#""docker network rm '{}'""#, r#""see docker network ls, or run {remove}""#),
        ("\"(ip link \\\n   del {0})\"", r#""ip saddr {subnet} drop""#),
        (r#""nsenter --net=\"{path}\"""#, r#"// "nsenter --net={path}""#),
    ] {
        expect_found(formatted_commands, ("node/src/a.rs", bad), ("node/src/a.rs", good));
    }
}
