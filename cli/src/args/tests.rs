use clap::error::ErrorKind;

use super::*;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::read(&Vec::from_iter(line.split(' ').map(OsString::from)))
}

#[test]
fn the_command_line_is_well_formed() {
    Cli::command().debug_assert();
}

/// Valid command lines.
const VALID: &[&str] = &[
    "pontoon init",
    "pontoon restore /tmp/b",
    "pontoon init --advertise 192.168.140.200",
    "pontoon init --advertise [fd00::1]:7300 --data-addr 10.1.0.1 --name h1 --pool 10.0.0.0/8 --pool-prefix 24",
    "pontoon init --advertise h1 --pool 10.0.0.0/8 --pool 172.20.0.0/14",
    "pontoon join -",
    "pontoon join - 192.168.140.200",
    "pontoon init --advertise h1 --token-uses 2",
    "pontoon backup /tmp/b",
    "pontoon backup - --stale",
    "pontoon restore /tmp/b --advertise 192.168.140.200 --name h1 --data-addr 10.0.0.1 --voter-only --token-uses 2",
    "pontoon recover",
    "pontoon recover --force",
    "pontoon token create",
    "pontoon token create --uses 3 --expires 10m --role observer -q --no-addresses",
    "pontoon token ls -q --stale",
    "pontoon token rm 0011 0022",
    "pontoon token rotate 0011 --quiet",
    "pontoon join - 192.168.140.200,192.168.140.201:7300 --advertise 192.168.140.202 --data-addr 10.1.0.3 --name h3",
    "pontoon init --advertise h1 --voter-only",
    "pontoon join - h1 --voter-only",
    "pontoon cluster set voters=3 replace-after=10m",
    "pontoon cluster set voters=auto",
    "pontoon cluster rotate-authority",
    "pontoon cluster set replace-after=default",
    "pontoon node promote h1 h2",
    "pontoon node demote h1",
    "pontoon node auto h1",
    "pontoon node drain h1 h2",
    "pontoon upgrade check",
    "pontoon leave",
    "pontoon leave --force",
    "pontoon status -o json",
    "pontoon status --verbose -o yaml",
    "pontoon status --wait --timeout 5m",
    "pontoon version",
    "pontoon choose db",
    "pontoon ping host2",
    "pontoon ping db --network my-overlay",
    "pontoon support bundle",
    "pontoon support bundle -",
    "pontoon doctor",
    "pontoon watch",
    "pontoon watch --network a --network b --kind node --kind engine-network --from 12 -o json",
    "pontoon doctor -o json --timeout 2m",
    "pontoon --host unix:///tmp/x status --timeout 2m",
    "pontoon -H unix:///tmp/x node ls -q --stale",
    "pontoon node list",
    "pontoon node inspect h1 2 --stale",
    "pontoon node rm h1 h2 --force",
    "pontoon node label h1 rack=a old- zone=",
    "pontoon node label h1 --rm old --rm older",
    "pontoon network create my-overlay",
    "pontoon network create n --subnet 10.1.0.0/24 --subnet fd00::/64 --gateway 10.1.0.1 --ip-range 10.1.0.128/25",
    "pontoon network create n --reserve db=10.0.0.9 --reserve web=10.0.0.10 --mtu 1400 --vni 70000 --internal",
    "pontoon network create n --label a=b --label c= --ipv6 --ipv4=false --force",
    "pontoon network ls --quiet",
    "pontoon network ls --filter label=a -f label=b=c",
    "pontoon node ls -f state=older-disk --filter label=rack=a",
    "pontoon token ls -f state=valid -q",
    "pontoon admin cert ls --filter state=ended",
    "pontoon lease ls --filter network=n -f node=h1 -f state=free",
    "pontoon lease ls --network n --filter node=h1",
    "pontoon network inspect a b",
    "pontoon network inspect -- --help -f",
    "pontoon detach --name=--force",
    "pontoon network remove a b",
    "pontoon lease ls --network n --node h1 --state cooling --stale",
    "pontoon lease inspect 10.0.0.2 fd00::2",
    "pontoon dns query centos2 --network my-overlay",
    "pontoon attach --network n --netns /run/netns/c1 --name c1 --ip 10.0.0.7 --ip fd00::7 --mac 02:42:0a:00:00:07",
    "pontoon attach --network n --pid 4711 --ifname eth0 --alias db --alias sql",
    "pontoon detach --netns /run/netns/c1",
    "pontoon detach --network n --pid 4711",
    "pontoon detach --name c1",
    "pontoon completion zsh",
    "pontoon man /usr/share/man/man1",
];

#[test]
fn these_lines_are_understood() {
    for line in VALID {
        if let Err(error) = parse(line) {
            panic!("{line}: {error}");
        }
    }
}

/// Invalid command lines, with the kind of the error.
const INVALID: &[(&str, ErrorKind)] = {
    use ErrorKind::{
        ArgumentConflict, InvalidSubcommand, InvalidValue, MissingRequiredArgument, UnknownArgument, ValueValidation,
    };
    &[
        ("pontoon --host tcp://10.0.0.1:7300 status", ValueValidation),
        ("pontoon --host unix://relative status", ValueValidation),
        ("pontoon --timeout 0 status", ValueValidation),
        ("pontoon --timeout -1s status", UnknownArgument),
        ("pontoon --timeout soon status", ValueValidation),
        ("pontoon -o xml status", InvalidValue),
        ("pontoon network ls --filter state=ready", ValueValidation),
        ("pontoon node ls --filter state=up", ValueValidation),
        ("pontoon node ls --filter ready", ValueValidation),
        ("pontoon ps --format xml", ValueValidation),
        ("pontoon ps --format {{.Names", ValueValidation),
        ("pontoon ps --format {{.Names}} -q", ValueValidation),
        ("pontoon ps --format {{.Names}} -o json", ValueValidation),
        ("pontoon status --format {{.Name}}", ValueValidation),
        ("pontoon expose n --filter node=h1", ArgumentConflict),
        ("pontoon lease ls --network a --filter network=b", ValueValidation),
        ("pontoon network inspect --force", UnknownArgument),
        ("pontoon init --advertise a --pool-prefix 24", MissingRequiredArgument),
        ("pontoon join", MissingRequiredArgument),
        ("pontoon join 192.168.140.200", ValueValidation),
        ("pontoon join - a,,b", ValueValidation),
        ("pontoon token create --uses 0", ValueValidation),
        ("pontoon token create --uses 1001", ValueValidation),
        ("pontoon token create --role king", InvalidValue),
        ("pontoon backup", MissingRequiredArgument),
        ("pontoon restore", MissingRequiredArgument),
        ("pontoon network create n --internal=maybe", ErrorKind::TooManyValues),
        ("pontoon token create --expires 3M", ValueValidation),
        ("pontoon cluster set rotate-keys=36h", ValueValidation),
        ("pontoon cluster set add-pool=10.0.0.0/8,26", ValueValidation),
        ("pontoon recover h1", UnknownArgument),
        ("pontoon token rotate", MissingRequiredArgument),
        ("pontoon ping", MissingRequiredArgument),
        ("pontoon support bundle a b", UnknownArgument),
        ("pontoon status --stale", UnknownArgument),
        ("pontoon doctor h1", UnknownArgument),
        ("pontoon cluster set", MissingRequiredArgument),
        ("pontoon cluster set voters=2", ValueValidation),
        ("pontoon cluster set voters", ValueValidation),
        ("pontoon cluster set replace-after=soon", ValueValidation),
        ("pontoon cluster set replace-after=0s", ValueValidation),
        ("pontoon cluster set pools=10.0.0.0/8", ValueValidation),
        ("pontoon cluster set voters=1 voters=3", ValueValidation),
        ("pontoon node promote", MissingRequiredArgument),
        ("pontoon node demote h1 --force", UnknownArgument),
        ("pontoon node rm", MissingRequiredArgument),
        ("pontoon node label h1", MissingRequiredArgument),
        ("pontoon node label h1 rack", ValueValidation),
        ("pontoon node label h1 =a", ValueValidation),
        ("pontoon node label h1 a=1 a-", ValueValidation),
        ("pontoon network create", MissingRequiredArgument),
        ("pontoon network create n --reserve db", ValueValidation),
        ("pontoon network create n --reserve =10.0.0.9", ValueValidation),
        ("pontoon network create n --label a=1 --label a=2", ValueValidation),
        ("pontoon network create n --mtu 0", ValueValidation),
        ("pontoon network set n --mtu 0", ValueValidation),
        ("pontoon network set n", MissingRequiredArgument),
        ("pontoon cluster set fast-path=maybe", ValueValidation),
        ("pontoon network create n --vni many", ValueValidation),
        ("pontoon network rm n --stale", UnknownArgument),
        ("pontoon network make n", InvalidSubcommand),
        ("pontoon lease ls --state gone", InvalidValue),
        ("pontoon lease inspect", MissingRequiredArgument),
        ("pontoon attach --network n", MissingRequiredArgument),
        ("pontoon attach --netns /x", MissingRequiredArgument),
        ("pontoon attach --network n --netns /x --pid 1", ArgumentConflict),
        ("pontoon attach --network n --pid 0", ValueValidation),
        ("pontoon detach --network n", MissingRequiredArgument),
        ("pontoon detach --netns /x --name c", ArgumentConflict),
        ("pontoon attach --network n --pid 1 --label a=1 --label a", ValueValidation),
        ("pontoon service create web", MissingRequiredArgument),
        ("pontoon service drain web", MissingRequiredArgument),
        ("pontoon publish add web", MissingRequiredArgument),
        ("pontoon expose --undo", MissingRequiredArgument),
        ("pontoon expose --allow-in 80", MissingRequiredArgument),
        ("pontoon expose --stale --undo", ArgumentConflict),
        ("pontoon expose n --undo --allow-in 80", ArgumentConflict),
        ("pontoon policy mode n on", InvalidValue),
        ("pontoon policy mode n off --stale", ArgumentConflict),
        ("pontoon policy allow n --from a", MissingRequiredArgument),
        ("pontoon policy allow n --to a", MissingRequiredArgument),
        // An empty variable of a script must not open all ports.
        ("pontoon policy allow n --from a --to b --port=", ValueValidation),
        ("pontoon policy allow n --from a --to b --out host", ArgumentConflict),
        ("pontoon policy allow n --from a --out=", ValueValidation),
        ("pontoon policy rm n", MissingRequiredArgument),
        ("pontoon policy rm n 57 --all", ArgumentConflict),
        ("pontoon address create db", MissingRequiredArgument),
        ("pontoon completion csh", InvalidValue),
    ]
};

#[test]
fn these_lines_are_usage_errors() {
    for (line, kind) in INVALID {
        match parse(line) {
            Ok(_) => panic!("{line}: accepted"),
            Err(error) => {
                assert_eq!(error.kind(), *kind, "{line}: {error}");
                assert_eq!(error.exit_code(), 2, "{line}");
            }
        }
    }
}

#[test]
fn bad_values_are_not_this_programs_to_judge() {
    // The daemon refuses these values, with a reason and a hint.
    for line in [
        "pontoon network create UPPER..case --subnet 10.0.0.0/99 --gateway nowhere --ip-range x --reserve db=nine",
        "pontoon lease inspect ten.zero.zero.two",
        "pontoon attach --network n --pid 1 --ip x --mac y",
    ] {
        if let Err(error) = parse(line) {
            panic!("{line}: {error}");
        }
    }
}

#[test]
fn labels_are_set_and_removed() {
    let cases = [
        ("a=b", LabelChange::Set(Pair { key: "a".into(), value: "b".into() })),
        ("a=", LabelChange::Set(Pair { key: "a".into(), value: String::new() })),
        ("a=b=c-", LabelChange::Set(Pair { key: "a".into(), value: "b=c-".into() })),
        ("a-", LabelChange::Remove("a".into())),
        ("a-b-", LabelChange::Remove("a-b".into())),
    ];
    for (text, change) in cases {
        assert_eq!(text.parse::<LabelChange>(), Ok(change), "{text}");
    }
    for text in ["a", "-", "=", "=b", ""] {
        assert!(text.parse::<LabelChange>().is_err(), "{text}");
    }
}

/// Lines as people type them, with their clean forms.
const TYPED: &[(&str, &str)] = &[
    ("token create --expires 1w --role Observer --uses \t2", "token create --expires 168h --role observer --uses 2"),
    ("admin cert create a --role Admin --ttl 90d", "admin cert create a --role admin --ttl 2160h"),
    ("network set n --encrypted ON --mtu AUTO", "network set n --encrypted on --mtu auto"),
    ("network set n --encrypted", "network set n --encrypted 1"),
    ("network create n --encrypted No --label foo", "network create n --encrypted=off --label foo="),
    ("network create n --ipv4=off --ipv6=true --internal=false", "network create n --ipv4=false --ipv6"),
    ("network create n --internal no --ipv6 yes", "network create n --ipv6"),
    ("network create n --discover a.,b.", "network create n --discover a. --discover b."),
    ("network set n --discover a.,b.", "network set n --discover a. --discover b."),
    ("network create n --multicast true", "network create n --multicast"),
    ("service create s --network n --sticky no", "service create s --network n"),
    ("publish add s 80,53/udp --nodes a,b", "publish add s 80 53/udp --nodes a --nodes b"),
    ("-H /run/x status", "-H unix:///run/x status"),
    ("init --pool base=10.0.0.0/8,size=26", "init --pool 10.0.0.0/8,size=26"),
    ("network create --encrypted off", "network create off --encrypted=on"),
    ("network create --internal on", "network create on --internal"),
    ("network create --encrypted 1", "network create 1 --encrypted=on"),
    ("cluster set Fast-Path=true voters=AUTO rotate-keys=2w", "cluster set fast-path=on voters=auto rotate-keys=14"),
    ("lease ls --state Active -o JSON", "lease ls --state active -o json"),
    ("network ls --format json", "network ls -o json"),
    ("--json status", "status -o json"),
    ("join h1 --token -", "join - h1"),
    ("join --token=- h1", "join - h1"),
];

#[test]
fn a_typed_line_equals_its_clean_form() {
    let parsed =
        |line: &str| format!("{:?}", parse(&format!("pontoon {line}")).unwrap_or_else(|error| panic!("{error}")));
    for (typed, clean) in TYPED {
        assert_eq!(parsed(typed), parsed(clean), "{typed}");
    }
}

#[test]
fn each_list_takes_filters_and_a_template() {
    let mut commands = vec![(String::new(), Cli::command())];
    let mut lists = 0;

    while let Some((parents, command)) = commands.pop() {
        let path = format!("{parents}{} ", command.get_name());
        commands.extend(command.get_subcommands().map(|sub| (path.clone(), sub.clone())));

        let filter = command.get_arguments().find(|option| option.get_id() == "filters");
        if command.get_name() != "ls" && filter.is_none() {
            continue;
        }
        lists += 1;

        let line = if command.get_name() == "drops" { format!("{path}n ") } else { path };
        let refusal = |options: &str| parse(&format!("{line}{options}")).unwrap_err().to_string();
        assert!(refusal("--filter x=y").contains("unknown key: use"), "{line}");
        assert!(refusal("--format {{.X}}").contains("unknown field .X: use"), "{line}");
        assert!(parse(&format!("{line}--format {{{{.}}}}")).is_ok() && parse(&format!("{line}-q")).is_ok(), "{line}");
    }
    assert_eq!(lists, 16);
}

#[test]
fn each_kind_has_an_object_kind() {
    for kind in KindArg::value_variants() {
        assert_ne!(ObjectKind::from(*kind), ObjectKind::Unspecified, "{kind:?}");
    }
}

#[test]
fn help_is_a_command() {
    for (line, usage) in [("help", "pontoon [OPT"), ("help network ls", "network ls [OPT"), ("node help", "node [OPT")]
    {
        let help = parse(&format!("pontoon {line}")).unwrap_err();
        assert!(help.exit_code() == 0 && help.to_string().contains(usage), "{line}: {help}");
    }
}

#[test]
fn a_token_may_arrive_in_several_words() {
    let token =
        pontoon_proto::JoinToken { secret: pontoon_proto::Secret::new([7; _]), digest: [9; _], addresses: Vec::new() };
    let text = token.to_string();
    let Command::Join(join) = parse(&format!("pontoon join {} {} h1", &text[..40], &text[40..])).unwrap().command
    else {
        panic!("another command")
    };
    assert_eq!((join.token, join.peers), (JoinWith::Token(token), vec!["h1".to_owned()]));
}

/// Text of the pages about the commands. docs/build.sh generates the reference of all options from the help texts.
const DOCS: &str = concat!(
    include_str!("../../../docs/cli.md"),
    include_str!("../../../docs/operations.md"),
    include_str!("../../../docs/recovery.md"),
    include_str!("../../../docs/access.md"),
    include_str!("../../../docs/monitoring.md"),
    include_str!("../../../docs/troubleshooting.md"),
    include_str!("../../../docs/encryption.md"),
    include_str!("../../../docs/services.md"),
    include_str!("../../../docs/policy.md"),
    include_str!("../../../docs/egress.md"),
    include_str!("../../../docs/multicast.md"),
);

#[test]
fn every_documented_line_is_understood() {
    let lines: Vec<_> = DOCS.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    assert!(lines.len() > 20, "{lines:?}");
    for line in lines {
        let line = line.split(['|', '>']).next().unwrap_or_default().trim_end();
        match parse(line) {
            Err(error) if error.exit_code() != 0 => panic!("{line}: {error}"),
            _ => {}
        }
    }
}

#[test]
fn every_command_is_documented() {
    let (mut commands, mut missing) = (vec![(String::new(), Cli::command())], Vec::new());
    while let Some((parents, command)) = commands.pop() {
        let path = format!("{parents}{}", command.get_name());
        if !DOCS.contains(&path) {
            missing.push(path.clone());
        }
        commands.extend(command.get_subcommands().map(|sub| (format!("{path} "), sub.clone())));
    }
    assert!(missing.is_empty(), "not in the manual: {missing:?}");
}
