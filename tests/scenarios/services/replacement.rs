//! A Compose project with nginx on three hosts is replaced under load.

use std::fs;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, EngineKind, IMAGE, Project, setup_path};
use serde_json::json;

use super::traffic::{Connections, Load, PORT, Protocol, Target};
use super::{OUTSIDER, PUBLISHED, declared, from_outside, has_no_link, has_state, restart_all, shows};
use crate::docker::{arrives, on_engines, run_on};

const NGINX: &str = r#"
daemon off;
pid /var/lib/nginx/pid;
events {}
http {
  access_log off;
  server {
    listen 8080;
    return 200 "from $hostname $remote_addr \n";
  }
}"#;

/// Runs nginx for two more seconds after the stop signal, as docs/guides/port.md advises. When nginx closes its listener, it
/// resets the connections that it has not read yet, and no balancer can prevent that.
const SERVER: &str = "sleep 1.5; while [ -e /opt/hold ]; do sleep 0.1; done; \
    /opt/bin/nginx -e stderr -c /opt/nginx.conf & trap 'sleep 2; kill -QUIT $$!; wait' TERM; wait";

/// Unpacks nginx from the images of the recipes. Loading these images into three engines would cost more than the test.
pub(crate) fn unpack_nginx(cluster: &Cluster) -> Result<()> {
    let folder = cluster.file("nginx");
    fs::create_dir(&folder)?;
    fs::write(folder.join("nginx.conf"), NGINX)?;
    let script = r#"tar -xOf "$0" nginx.tar | tar -xC "$1" ./bin/nginx ./lib64 ./usr/lib"#;
    let mut command = std::process::Command::new("sh");
    let status = command.args(["-ec", script]).arg(setup_path("recipes.tar")).arg(folder).status()?;
    ensure!(status.success(), "cannot unpack nginx: run tests/setup.sh test");
    Ok(())
}

/// Writes a host's project. The server answers with `name`, and listens only 1.5 s after the container's start: a
/// repeated SYN would hide a shorter gap.
fn project(cluster: &Cluster, host: usize, name: &str) -> Result<Project> {
    let folder = cluster.file("nginx").display().to_string();
    let web = json!({
        "image": IMAGE,
        "hostname": name,
        "user": "101",
        "command": ["sh", "-c", SERVER],
        "stop_signal": "SIGTERM",
        "volumes": [format!("{folder}:/opt:ro"), format!("{folder}/lib64:/lib64:ro"), format!("{folder}/usr/lib:/usr/lib:ro")],
        "tmpfs": ["/var/lib/nginx:mode=1777"],
        "healthcheck": { "test": ["CMD", "test", "-e", "/var/lib/nginx/pid"], "interval": "3s" },
        "labels": { "pontoon.service": "web", "pontoon.publish": "443:8080/tcp" },
    });
    Project::new(ComposeVersion::Newest, cluster.engine(host), "shop", &format!("  web: {web}\n"))
}

#[test]
fn no_request_fails_during_a_deployment_or_without_daemons_before_release() -> Result<()> {
    on_engines(&[EngineKind::NEWEST; 3], |cluster| {
        unpack_nginx(cluster)?;
        let mut names = ["1-old", "2-old", "3-old"];
        for (host, name) in names.into_iter().enumerate() {
            project(cluster, host, name)?.run("up -d")?;
            arrives(cluster, (host + 1) % 3, "shop_default")?;
        }
        run_on(cluster, 0, "shop_default", "client", "")?;
        let inside = Target::new(&cluster.engine(0).netns("client")?, &declared(cluster, "web")?, PORT);
        let outside = from_outside(cluster, 1, PUBLISHED).only_ipv4().seen_as(&OUTSIDER);
        let targets = [inside, outside].map(|target| target.only(Protocol::Tcp));
        targets.iter().try_for_each(|target| target.leads_to(&names))?;

        let loads = targets.each_ref().map(Load::start);
        for (host, name) in ["1-new", "2-new", "3-new"].into_iter().enumerate() {
            // The file keeps the new backend in the state `starting` until the test has seen that state.
            let hold = cluster.file("nginx").join("hold");
            fs::write(&hold, "")?;
            project(cluster, host, name)?.run("up -d")?;
            has_state(cluster, host, "shop-web-1", "starting")?;
            fs::remove_file(hold)?;
            shows(cluster, host, "service inspect web", |answer| answer["service"]["ready"] == 3)?;
            names[host] = name;
            targets.iter().try_for_each(|target| target.leads_to(&names))?;
        }
        loads.map(Load::lost_nothing).into_iter().collect::<Result<()>>()?;

        let loads = targets.each_ref().map(Load::start);
        let old = [Connections::open(&targets[0])?, Connections::open(&targets[1])?];
        restart_all(cluster, || loads[0].advances().and_then(|()| old.iter().try_for_each(Connections::go_on)))?;
        loads.map(Load::lost_nothing).into_iter().collect::<Result<()>>()?;
        old.into_iter().try_for_each(|connections| connections.go_on())?;
        down_and_up(cluster, &targets[1])
    })
}

fn down_and_up(cluster: &Cluster, outside: &Target) -> Result<()> {
    cluster.engine(0).docker("rm -f client")?;
    // The second host goes on with the port, without the project.
    project(cluster, 1, "")?.run("down")?;
    outside.leads_to(&["1-new", "3-new"])?;
    project(cluster, 0, "")?.run("down")?;
    project(cluster, 2, "")?.run("down")?;
    shows(cluster, 0, "network ls", |answer| answer["networks"] == json!([]))?;
    shows(cluster, 0, "service ls", |answer| answer["services"] == json!([]))?;
    has_no_link(cluster, 1)?;
    project(cluster, 0, "again")?.run("up -d")?;
    outside.leads_to(&["again"])
}
