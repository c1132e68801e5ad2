//! Lists in the forms in which people paste them.

use pontoon_model::fixtures::world::World;
use pontoon_model::policy::Traffic;

use super::labels::{run, stored};
use crate::containers::ineffective::idle_label_notices;
use crate::containers::labels::keys::{ALLOW_LABEL, ALLOW_OUT_LABEL, MOVABLE_LABEL, PUBLISH_LABEL, SERVICE_LABEL};
use crate::containers::labels::meaning::{check_labels, parse};
use crate::containers::labels::values::ContainerLabels;
use crate::containers::labels::{allow, allow_out};

/// Returns the rules that a label opens.
fn opened(key: &str, text: &str) -> String {
    let rule = |head: String, ports: Vec<Traffic>| {
        format!("{head}:{}", Vec::from_iter(ports.iter().map(ToString::to_string)).join(",").replace("/tcp", ""))
    };

    let text = stored(key, text);
    let rules: Vec<String> = match key {
        ALLOW_LABEL => allow::parse(&text).flatten().map(|one| rule(one.clients.to_string(), one.ports)).collect(),
        _ => allow_out::parse(&text).flatten().map(|one| rule(one.target.to_string(), one.ports)).collect(),
    };
    rules.join("; ")
}

/// Returns the warnings about a running container with a label.
fn warnings(key: &str, text: &str) -> String {
    let (mut world, network) = World::with_network();
    let given = [(SERVICE_LABEL.into(), "web".into()), (key.into(), text.into())];
    let endpoint = run(&mut world, &network, "c1", given.into());

    let problems = parse(&world.state.workload(&endpoint).unwrap().labels).problems;
    let malformed = problems.iter().map(|wrong| format!("{wrong}; {}\n", wrong.hint));
    malformed.chain(idle_label_notices(&world.state).map(|notice| format!("{notice}\n"))).collect()
}

#[test]
fn complete_rules_count_between_any_separators() {
    let out = ["a.example:80,443", "*.b.example:53/udp", "[fd00::1]:all", "10.0.0.0/8:1-9", "host:icmp"];
    let within = ["name=web:80,443", "any:all", "alias=db:53/udp", "host:icmp", "label=role=job:81"];

    for (key, rules) in [(ALLOW_OUT_LABEL, out), (ALLOW_LABEL, within)] {
        for separator in [" ", ",", ", ", " , ", "\t", "\u{a0}", ",\n", ",\r\n", ", # remark\n", ",;", "; "] {
            for text in [rules.join(separator), rules.map(|rule| format!("{rule}{separator}")).concat()] {
                assert_eq!((opened(key, &text), warnings(key, &text)), (rules.join("; "), String::new()), "{text:?}");
                assert_eq!(stored(key, &stored(key, &text)), stored(key, &text));
            }
        }
    }
}

#[test]
fn spaces_and_line_breaks_within_a_rule_keep_it_whole() {
    for (key, text, expected) in [
        (ALLOW_OUT_LABEL, "a.lan : 80 , 443 [fd00::1] :22", "a.lan:80,443; [fd00::1]:22"),
        (ALLOW_OUT_LABEL, "a.lan:80,\n443,\nb.lan:22", "a.lan:80,443; b.lan:22"),
        (ALLOW_LABEL, "db:80, label=env=prod, web:81", "name=db:80; label=env=prod name=web:81"),
        (ALLOW_LABEL, "db:80 label=env=prod,\nweb:81", "name=db:80; label=env=prod name=web:81"),
        (ALLOW_LABEL, "label=role=a:80 label=role=b:81", "label=role=a:80; label=role=b:81"),
        (ALLOW_LABEL, "label=at=db:5432,web:80 db:81", "label=at=db:5432 name=web:80; name=db:81"),
    ] {
        assert_eq!(opened(key, text), expected, "{text:?}");
    }
}

#[test]
fn a_mistake_between_spaces_opens_nothing_that_its_writer_has_not_allowed() {
    for (text, expected, cause) in [
        ("a.lan:80 b.lan:99999 c.lan:80", "a.lan:80; c.lan:80", "\"99999\" is no port"),
        ("a.lan:80 https://b.lan c.lan:80", "a.lan:80; c.lan:80", "a URL"),
        ("a.lan:53,udp,c.lan:80", "c.lan:80", "\"udp\" is no port"),
        ("a.lan:80 443 c.lan:80", "c.lan:80", "put commas between the ports"),
        ("a.lan:80 b.lan c.lan:80", "", "\"b.lan\" has no ports"),
        ("*.lan:80 except b.lan:80, c.lan:80", "", "\"except\" has no ports"),
        ("a.lan:80#old b.lan:80", "", "put a space before the #"),
        ("a.lan:80#old; b.lan:80", "b.lan:80", "the rest of the line counts"),
        ("a.lan:80,", "", "remove the comma"),
        ("a.lan:80 b.lan", "", "\"b.lan\" has no ports"),
        ("a.lan:80 # code b.lan:80, 443", "a.lan:80", "\"b.lan:80\" has no effect"),
        ("a.lan:80 # code b.lan:80,c.lan:80", "a.lan:80", "\"b.lan:80,c.lan:80\" has no effect"),
        (".example.com:80", "", "\"*.example.com\" and \"example.com\""),
    ] {
        let found = warnings(ALLOW_OUT_LABEL, text);
        assert_eq!(opened(ALLOW_OUT_LABEL, text), expected, "{text:?}");
        assert!(found.contains(cause) && found.lines().count() == 1, "{text:?}: {found}");
    }

    for text in ["web:80 not db:80", "label=a=b:c web:80 db:80", "db:80 label=env=prod web:80"] {
        assert!(!opened(ALLOW_LABEL, text).split("; ").any(|rule| rule.starts_with("name=")), "{text:?}");
        assert_ne!(warnings(ALLOW_LABEL, text), "", "{text:?}");
    }
}

/// Each label with a list, and two of its entries.
const LISTS: [[&str; 3]; 4] = [
    [ALLOW_OUT_LABEL, "a.example:80", "b.example:80"],
    [ALLOW_LABEL, "web:80", "db:80"],
    [PUBLISH_LABEL, "80", "443"],
    [MOVABLE_LABEL, "10.0.1.7", "10.0.1.8"],
];

#[test]
fn the_remains_of_another_syntax_are_named_in_each_list() {
    for [key, one, two] in LISTS {
        for (text, cause) in [
            (format!("[\"{one}\", \"{two}\"]"), "no JSON list"),
            (format!("['{one}','{two}']"), "no JSON list"),
            (format!("\"{one}\""), "remove the quotes"),
            (format!("'{one}; {two}'"), "remove the quotes"),
            (format!("\u{201c}{one} {two}\u{201d}"), "remove the quotes"),
            (format!("- {one}\n- {two}"), "no YAML list"),
            (format!("{one}\\n{two}"), "a backslash"),
            ("${SERVER}:80".to_owned(), "the variable"),
        ] {
            let found = warnings(key, &text);
            assert!(!found.is_empty() && found.lines().all(|line| line.contains(cause)), "{key}={text}: {found}");
        }
    }
}

#[test]
fn an_entry_behind_a_folded_comment_is_named() {
    for [key, one, two] in LISTS {
        for text in [
            format!("{one}; # the API {two}; # code\n"),
            format!("{one} // the API {two}"),
            format!("{one} #{one} {two}"),
            format!("# the API {two}"),
            format!("# mirrors {one} {two}\n{one}"),
        ] {
            let found = warnings(key, &text);
            assert!(found.contains(&format!("label {key}: \"{two}\" has no effect")), "{text:?}: {found}");
            assert!(!stored(key, &text).contains(two), "{text:?}");

            // `pontoon attach` has always taken such a label.
            let given = [(SERVICE_LABEL.into(), "web".into()), (key.into(), text)];
            let labels = ContainerLabels::new(given.into(), |_, _| false).effective;
            assert_eq!(check_labels(&World::founded().state, "c1", &labels), Ok(()));
        }
    }
}

#[test]
fn an_ordinary_comment_gets_no_warning() {
    for [key, one, two] in LISTS {
        for text in [
            format!("{one} # {two}"),
            format!("{one} # not {two} any more"),
            format!("{one} # was {two}\n{one}"),
            format!("# {two} {two}\n{one}"),
            format!("# we need {one} {two}\n{one}\n{two}"),
        ] {
            assert_eq!(warnings(key, &text), "", "{key}={text}");
        }
    }
}

#[test]
fn ports_within_the_value_of_a_selector_are_named_until_a_container_has_that_value() {
    let (mut world, network) = World::with_network();
    run(&mut world, &network, "db", [(ALLOW_LABEL.into(), "label=role=job:80, web:81".into())].into());
    let found = Vec::from_iter(idle_label_notices(&world.state));
    assert!(matches!(&found[..], [only] if only.cure.contains("semicolon")), "{found:?}");

    run(&mut world, &network, "web", [("role".into(), "job:80".into())].into());
    assert_eq!(idle_label_notices(&world.state).count(), 0);
}
