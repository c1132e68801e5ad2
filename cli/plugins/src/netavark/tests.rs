use super::*;

/// Input of `setup`, recorded from podman 5.4.2 with netavark 1.14.
const SETUP: &str = include_str!("setup.json");

fn edited(edit: impl FnOnce(&mut Value)) -> Vec<u8> {
    let mut call = serde_json::from_str(SETUP).unwrap();
    edit(&mut call);
    call.to_string().into()
}

#[test]
fn setup_passes_each_setting_on() {
    let request = setup("/run/netns/a", SETUP.as_bytes()).unwrap();
    let range =
        ForwardedPorts { address: "127.0.0.1".into(), port: 5000, target: 6000, count: 3, protocol: "udp".into() };

    assert_eq!([&request.name, &request.netns, &request.mac], ["web", "/run/netns/a", "02:00:00:00:00:09"]);
    assert_eq!(request.addresses, ["10.0.0.99"]);
    assert!(request.aliases.contains(&"www".into()) && request.ports.contains(&range), "{request:?}");
    assert_eq!(teardown(SETUP.as_bytes()).unwrap().interface, request.interface);

    let started =
        StartContainerResponse { addresses: vec!["10.0.0.99/24".into()], mac: request.mac.clone(), mtu: 1450 };
    let interface =
        json!({"mac_address": "02:00:00:00:00:09", "subnets": [{"ipnet": "10.0.0.99/24", "gateway": "10.0.0.1"}]});
    let expected =
        json!({"dns_search_domains": ["dns.podman"], "dns_server_ips": [], "interfaces": {"eth0": interface}});
    assert_eq!(status(SETUP.as_bytes(), &started).unwrap(), expected);
}

#[test]
fn lists_may_be_null_or_have_repetitions() {
    let call = edited(|call| {
        call["port_mappings"] = json!([{"host_port": 53, "container_port": 53, "protocol": "udp,tcp"}]);
        call["network_options"] = json!({"interface_name": "eth1", "aliases": null, "static_ips": ["::9", "::9"]});
    });

    let request = setup("/a", &call).unwrap();
    assert_eq!(request.addresses, ["::9"]);
    assert_eq!(Vec::from_iter(request.ports.iter().map(|ports| &ports.protocol)), ["tcp", "udp"]);
}

#[test]
fn an_unsupported_setting_fails_only_the_setup() {
    for (object, key, value, words) in [
        ("network_options", "options", json!({"pontoon.service": "web"}), "--label"),
        ("network", "network_dns_servers", json!(["192.0.2.1"]), "--dns-drop"),
        ("network", "routes", json!([{"destination": "10.9.0.0/16"}]), "routes"),
    ] {
        let call = edited(|call| call[object][key] = value);
        let output = setup("/a", &call).unwrap_err().output();

        assert!(output["error"].as_str().unwrap().contains(words), "{output}");
        teardown(&call).unwrap();
    }
}

#[test]
fn fuzz_netavark() {
    pontoon_fuzz::run(&[SETUP.into()], |input| {
        let _ = create(input);
        let stop = teardown(input);

        if let Ok(start) = setup("/a", input) {
            assert_eq!(stop.unwrap().interface, start.interface);
            status(input, &StartContainerResponse::default()).unwrap();
        }
    });
}
