use pontoon_proto::v1::PublishedPort;

use super::*;

type Labels<'a> = &'a [(&'a str, &'a str)];

const SHOP: u64 = 10;
const STAGING: u64 = 11;

fn map(labels: Labels<'_>) -> BTreeMap<String, String> {
    labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Returns two hosts with this version, and two networks that Compose has created on the first host.
fn cluster(version: &str) -> Inventory {
    let mut inventory = Inventory::default();
    for id in [1, 2] {
        let engine = "Docker 29.1.0".to_owned();
        inventory.add(Object::Node(Node {
            id,
            name: format!("h{id}"),
            version: version.into(),
            engine,
            ..Node::default()
        }));
    }
    for (id, project) in [(SHOP, "shop"), (STAGING, "staging")] {
        let labels = map(&[(PROJECT, project), (NETWORK_KEY, "default"), (CONFIG_HASH, "1")]);
        let name = format!("{project}_default");
        inventory.add(Object::Network(Network { id, name, labels, engine_node: 1, ..Network::default() }));
    }
    inventory
}

fn run(inventory: &mut Inventory, network: u64, node: u64, name: &str, labels: Labels<'_>) {
    let id = inventory.endpoints.len() as u64;
    let container_id = format!("{name}@{node}");

    let description = ContainerDescription { id: container_id.clone(), labels: map(labels), ..Default::default() };
    inventory.descriptions.push(description);
    inventory.add(Object::Endpoint(Endpoint {
        id,
        network,
        node,
        name: name.into(),
        container_id,
        ..Default::default()
    }));
}

fn publish(inventory: &mut Inventory, declared: bool) {
    let published = vec![PublishedPort { port: "443/tcp".into(), ..PublishedPort::default() }];
    let service = VirtualService { network: SHOP, name: "web".into(), declared, published, ..Default::default() };
    inventory.services = vec![service];
}

/// Returns each step as `CODE NAME@NODE…`.
fn found(inventory: &Inventory) -> Vec<String> {
    let summary = |step: &UpgradeStep| {
        let names = step.containers.iter().map(|own| format!(" {}@{}", own.name, own.node));
        format!("{}{}", step.code, names.collect::<Vec<_>>().concat())
    };
    find(inventory).iter().map(summary).collect()
}

#[test]
fn copies_with_volumes_are_listed_unless_a_label_allows_them() {
    let mut inventory = cluster("0.5.0");
    for node in [1, 2] {
        run(&mut inventory, SHOP, node, "cache", &[(DATA, "shop/cache")]);
        run(&mut inventory, SHOP, node, "db", &[(DATA, "shop/db"), (SINGLE, "true")]);
        run(&mut inventory, SHOP, node, "web", &[(SERVICE, "web")]);
        run(&mut inventory, SHOP, node, "minio", &[(DATA, &format!("shop/minio{node}"))]);
        run(&mut inventory, SHOP, 1, &format!("worker-{node}"), &[(DATA, "shop/worker")]);
    }
    assert_eq!(found(&inventory), ["second_instance cache@h1 cache@h2"]);

    let text = text(&find(&inventory));
    assert!(text.contains("cache on h1, cache on h2 (network shop_default)") && text.contains("pontoon.replicas=true"));
    assert!(gap(&inventory).is_some() && gap(&cluster("0.10.0")).is_none());
}

#[test]
fn a_label_that_waits_for_a_port_is_listed() {
    let mut inventory = cluster("0.5.0");
    publish(&mut inventory, true);
    let labels = |project, ports| [(PROJECT, project), (SERVICE, "web"), (PUBLISH, ports)];

    run(&mut inventory, SHOP, 1, "production", &labels("shop", "443:80"));
    run(&mut inventory, STAGING, 1, "production", &labels("shop", "443:80"));
    run(&mut inventory, STAGING, 2, "other-port", &labels("staging", "8443:443, 443/udp"));
    assert_eq!(found(&inventory), [""; 0]);

    run(&mut inventory, STAGING, 2, "staging", &labels("staging", "80; [::1]:440-450:540-550/TCP"));
    assert_eq!(found(&inventory), ["port_taken staging@h2"]);
}

#[test]
fn projects_that_share_a_port_are_listed_until_a_command_has_created_the_service() {
    let mut inventory = cluster("0.6.0");
    for project in ["blue", "green"] {
        run(&mut inventory, SHOP, 1, project, &[(PROJECT, project), (SERVICE, "web"), (PUBLISH, "443")]);
    }

    publish(&mut inventory, true);
    assert_eq!(found(&inventory), ["port_shared blue@h1 green@h1"]);
    publish(&mut inventory, false);
    assert_eq!(found(&inventory), [""; 0]);
}

#[test]
fn a_project_in_two_folders_is_listed_if_the_folders_give_the_name() {
    for (second, expected) in [("/srv/shop", 0), ("/home/anna/Shop", 1), ("/srv/shop-2", 0)] {
        let mut inventory = cluster("0.6.0");
        run(&mut inventory, SHOP, 1, "web", &[(PROJECT, "shop"), (FOLDER, "/srv/shop")]);
        run(&mut inventory, SHOP, 2, "web", &[(PROJECT, "shop"), (FOLDER, second)]);
        assert_eq!(found(&inventory), vec!["project_folder web@h1 web@h2"; expected], "{second}");
    }
}

#[test]
fn old_clients_on_the_network_of_another_host_are_listed_until_the_upgrade() {
    let deploy = |version, engine: &str| {
        let mut inventory = cluster(version);
        inventory.nodes.values_mut().for_each(|node| node.engine = engine.into());
        for node in [1, 2] {
            run(&mut inventory, SHOP, node, "old", &[(PROJECT, "shop"), (COMPOSE_VERSION, "2.29.7")]);
            run(&mut inventory, SHOP, node, "new", &[(PROJECT, "shop"), (COMPOSE_VERSION, "5.5.1")]);
            run(&mut inventory, SHOP, node, "unnumbered", &[(PROJECT, "shop"), (COMPOSE_VERSION, "")]);
            run(&mut inventory, SHOP, node, "foreign", &[]);
        }
        found(&inventory)
    };

    assert_eq!(deploy("0.5.0", "Docker 29.1.0"), ["network_uncompared old@h2"]);
    assert_eq!(deploy("0.5.0", "Docker 26.1.5"), ["network_uncompared old@h2", "network_not_copied foreign@h2"]);
    assert_eq!(deploy("0.6.0", "Docker 26.1.5"), [""; 0]);
}
