use pontoon_store::Authority;
use pontoon_store::model::command::FEATURE_LEVEL;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::rt::wall_clock;

use super::*;

const MEMBERSHIP: Membership =
    Membership { cluster: ClusterId(7), node: NodeId(2), raft_id: RaftId(1), observer: false };

fn members() -> BTreeMap<RaftId, RaftPeer> {
    let peer = |key| RaftPeer { address: "192.0.2.1:7300".to_owned(), key: [key; 32] };
    [(RaftId(1), peer(7)), (RaftId(9), peer(0xfe))].into()
}

/// Credentials as the cluster of `MEMBERSHIP` would issue them.
fn credentials(data: &DataDir) -> Credentials {
    let authority = Authority::found(MEMBERSHIP.cluster).unwrap();
    let own = authority.issue(MEMBERSHIP.node, &data.public_key(), wall_clock()).unwrap();
    let certificate = Certificate {
        own,
        authorities: vec![authority.certificate().to_vec()],
        cross_signed: Vec::new(),
        authority: 1,
    };
    Credentials { certificate, cluster_key: Some(ClusterKey::new([5; 32])) }
}

fn rewrite(dir: &Path, from: &str, to: &str) {
    let path = dir.join("identity.json");
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(&path, text.replace(from, to)).unwrap();
}

#[test]
fn a_new_folder_gets_a_key_and_keeps_it() {
    let dir = tempfile::tempdir().unwrap();
    let first = DataDir::open(dir.path()).unwrap().public_key();
    assert_eq!(DataDir::open(dir.path()).unwrap().public_key(), first);
    use std::os::unix::fs::PermissionsExt;
    let mode = fs::metadata(dir.path().join("node.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn a_membership_survives_a_restart_and_ends_with_leave() {
    let dir = tempfile::tempdir().unwrap();
    let mut data = DataDir::open(dir.path()).unwrap();
    let entered = credentials(&data);
    data.enter(MEMBERSHIP, members(), entered).unwrap();
    drop(data);
    let mut data = DataDir::open(dir.path()).unwrap();
    assert_eq!((data.membership(), data.members()), (Some(MEMBERSHIP), &members()));
    assert!(!data.begun());
    data.begin().unwrap();
    drop(data);
    let mut data = DataDir::open(dir.path()).unwrap();
    assert_eq!((data.membership(), data.members(), data.begun()), (Some(MEMBERSHIP), &members(), true));
    fs::create_dir(data.store_path()).unwrap();
    data.leave(false).unwrap();
    assert!(!data.store_path().exists());
    drop(data);
    let data = DataDir::open(dir.path()).unwrap();
    assert_eq!((data.membership(), data.begun()), (None, false));
}

#[test]
fn credentials_survive_a_restart_and_are_gone_after_leave() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let mut data = DataDir::open(dir.path()).unwrap();
    assert_eq!(data.key().certified(), None);
    let entered = credentials(&data);
    data.enter(MEMBERSHIP, members(), entered).unwrap();
    let shown = data.key().certified();
    drop(data);
    let secret = dir.path().join("cluster.key");
    assert_eq!(fs::metadata(&secret).unwrap().permissions().mode() & 0o777, 0o600);
    let mut data = DataDir::open(dir.path()).unwrap();
    let certified = data.key().certified();
    assert_eq!(certified, shown);
    assert_eq!(certified.map(|own| (own.cluster, own.node)), Some((MEMBERSHIP.cluster, MEMBERSHIP.node)));
    assert_eq!(data.cluster_key().get(), Some(ClusterKey::new([5; 32])));
    let other = Membership { raft_id: RaftId(77), observer: true, ..MEMBERSHIP };
    data.become_other(other, members(), LogIndex(3)).unwrap();
    drop(data);
    let mut data = DataDir::open(dir.path()).unwrap();
    assert_eq!(data.key().certified(), shown);
    data.leave(false).unwrap();
    assert_eq!((data.key().certified(), data.cluster_key().get()), (None, None));
    assert!(!secret.exists());
}

/// The certificate is for the public key of another node, so no peer would accept this node.
#[test]
fn a_certificate_of_another_key_is_refused() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut data = DataDir::open(dir.path()).unwrap();
    let foreign = credentials(&DataDir::open(other.path()).unwrap());
    assert!(data.enter(MEMBERSHIP, members(), foreign).unwrap_err().to_string().contains("the node's certificate"));
    assert_eq!(data.membership(), None);
}

#[test]
fn a_folder_from_before_there_were_certificates_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut data = DataDir::open(dir.path()).unwrap();
    let entered = credentials(&data);
    let own = hex::encode(&entered.certificate.own);
    data.enter(MEMBERSHIP, members(), entered).unwrap();
    drop(data);
    rewrite(dir.path(), &own, "");
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(error.to_string().contains("has no certificate") && error.to_string().contains("pontoon join"), "{error}");
}

#[test]
fn a_host_that_is_not_clean_is_remembered_until_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let mut data = DataDir::open(dir.path()).unwrap();
    assert!(!data.unclean());
    data.leave(true).unwrap();
    data.attempt().unwrap();
    drop(data);
    let mut data = DataDir::open(dir.path()).unwrap();
    assert!(data.unclean());
    let attempt = data.attempt().unwrap();
    data.cleaned().unwrap();
    drop(data);
    let mut data = DataDir::open(dir.path()).unwrap();
    assert_eq!((data.unclean(), data.attempt().unwrap()), (false, attempt));
}

#[test]
fn an_attempt_keeps_its_name_until_one_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let first = DataDir::open(dir.path()).unwrap().attempt().unwrap();
    let mut data = DataDir::open(dir.path()).unwrap();
    assert_eq!(data.attempt().unwrap(), first);
    let entered = credentials(&data);
    data.enter(MEMBERSHIP, members(), entered).unwrap();
    data.leave(false).unwrap();
    assert_ne!(data.attempt().unwrap(), first);
}

#[test]
fn a_folder_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let _first = DataDir::open(dir.path()).unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(error.to_string().contains("in use by another pontoond"), "{error}");
}

#[test]
fn a_newer_format_is_refused_before_anything_else_is_read() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path()).unwrap());
    fs::write(dir.path().join("identity.json"), r#"{"format": 7, "something": "new"}"#).unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(error.to_string().contains("has format 7, but this pontoond supports only format 6"), "{error}");
}

/// A daemon with the same format opens the folder, and ignores all that its feature level lacks.
#[test]
fn the_feature_level_rises_only_with_the_format() {
    /// Feature level of each format from 5 on. Add a line for a new format, and change none.
    const LEVELS: [(u32, u32); 2] = [(5, 19), (6, 19)];

    assert!(LEVELS.is_sorted_by(|earlier, later| earlier.0 < later.0), "a format has two levels");
    assert_eq!(LEVELS.last(), Some(&(FORMAT, FEATURE_LEVEL)), "a new feature level needs a new FORMAT");
}

#[test]
fn a_key_of_another_node_is_refused() {
    let (mine, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    drop(DataDir::open(mine.path()).unwrap());
    drop(DataDir::open(other.path()).unwrap());
    fs::copy(other.path().join("node.key"), mine.path().join("node.key")).unwrap();
    let error = DataDir::open(mine.path()).unwrap_err();
    assert!(error.to_string().contains("belongs to another node"), "{error}");
}

#[test]
fn half_an_identity_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut data = DataDir::open(dir.path()).unwrap();
    let entered = credentials(&data);
    data.enter(MEMBERSHIP, members(), entered).unwrap();
    drop(data);
    rewrite(dir.path(), "\"node_id\": 2", "\"node_id\": null");
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(error.to_string().contains("cannot decode"), "{error}");
}

#[test]
fn a_path_that_is_a_file_is_refused_by_name() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = DataDir::open(file.path()).unwrap_err().to_string();
    assert!(error.starts_with("cannot create") && error.contains("--data-dir"), "{error}");
}

/// Lists all paths in a folder, recursively.
fn names(dir: &Path) -> std::collections::BTreeSet<PathBuf> {
    let entries: std::collections::BTreeSet<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    let below = entries.iter().filter(|path| path.is_dir()).flat_map(|path| names(path)).collect();
    &entries | &below
}

/// Creates the data folder of a cluster node with every file of a membership.
fn of_a_member() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut data = DataDir::open(dir.path()).unwrap();
    let entered = credentials(&data);
    data.enter(MEMBERSHIP, members(), entered).unwrap();
    data.begin().unwrap();
    fs::create_dir_all(dir.path().join("store/log")).unwrap();
    fs::write(dir.path().join("store/log/00000000000000000001.wal"), "entries").unwrap();
    fs::write(data.journal_path(), "").unwrap();
    dir
}

#[test]
fn a_lost_identity_is_no_order_to_delete() {
    let dir = of_a_member();
    fs::remove_file(dir.path().join("identity.json")).unwrap();
    let traces = ["store", "cluster.key", "journal", "node.key"];
    for (gone, trace) in [None].into_iter().chain(traces.map(Some)).zip(traces.into_iter().chain([""])) {
        if let Some(gone) = gone {
            let path = dir.path().join(gone);
            if path.is_dir() { fs::remove_dir_all(path).unwrap() } else { fs::remove_file(path).unwrap() }
        }
        let before = names(dir.path());
        let opened = DataDir::open(dir.path());
        if trace.is_empty() {
            // No trace of the membership is left.
            assert_eq!(opened.unwrap().membership(), None);
            break;
        }
        let error = opened.unwrap_err().to_string();
        for word in [trace, "no identity.json", "Restore", "--replace", &dir.path().display().to_string()] {
            assert!(error.contains(word), "{word}: {error}");
        }
        assert_eq!(names(dir.path()), before);
    }
    // Leftovers of a recovery count as traces, too.
    for left in ["store.new", "store.old-1", "cluster.key.next"] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(left), "").unwrap();
        assert!(DataDir::open(dir.path()).unwrap_err().to_string().contains(left));
    }
}

#[test]
fn a_folder_with_empty_or_missing_files_is_refused_and_kept() {
    for file in ["identity.json", "node.key", "cluster.key"] {
        let dir = of_a_member();
        fs::write(dir.path().join(file), "").unwrap();
        let before = names(dir.path());
        let error = DataDir::open(dir.path()).unwrap_err().to_string();
        for word in [file, "cannot decode", "restore it", "--replace"] {
            assert!(error.contains(word), "{word}: {error}");
        }
        assert_eq!(names(dir.path()), before);
    }
    let dir = of_a_member();
    fs::remove_file(dir.path().join("node.key")).unwrap();
    let error = DataDir::open(dir.path()).unwrap_err().to_string();
    assert!(error.contains("no node.key") && error.contains("--replace"), "{error}");
    assert!(!dir.path().join("node.key").exists(), "another key was made");
    // A node without a cluster gets a new key.
    let dir = tempfile::tempdir().unwrap();
    let first = DataDir::open(dir.path()).unwrap().public_key();
    fs::remove_file(dir.path().join("node.key")).unwrap();
    let second = DataDir::open(dir.path()).unwrap().public_key();
    assert_ne!(first, second);
    assert_eq!(DataDir::open(dir.path()).unwrap().public_key(), second);
}

#[test]
fn a_cluster_key_goes_from_the_disk_only_by_an_order() {
    let dir = of_a_member();
    let path = dir.path().join("cluster.key");
    let data = DataDir::open(dir.path()).unwrap();
    data.cluster_key().set(None);
    data.keep_cluster_key().unwrap();
    assert!(path.exists());
    data.remove_cluster_key().unwrap();
    assert!(!path.exists());
    data.cluster_key().set(Some(ClusterKey::new([6; 32])));
    data.keep_cluster_key().unwrap();
    drop(data);
    assert_eq!(DataDir::open(dir.path()).unwrap().cluster_key().get(), Some(ClusterKey::new([6; 32])));
}

#[test]
fn a_recovery_goes_on_after_each_of_its_steps() {
    for step in 0..3 {
        let dir = of_a_member();
        let mut data = DataDir::open(dir.path()).unwrap();
        let recovered = Credentials { cluster_key: Some(ClusterKey::new([9; 32])), ..credentials(&data) };
        fs::create_dir(data.recovered_path()).unwrap();
        fs::write(data.recovered_path().join("new"), "").unwrap();
        data.begin_recovery(MEMBERSHIP, recovered).unwrap();
        drop(data);
        if step > 0 {
            fs::rename(dir.path().join("store"), dir.path().join("store.old-1")).unwrap();
            fs::rename(dir.path().join("store.new"), dir.path().join("store")).unwrap();
        }
        if step > 1 {
            fs::rename(dir.path().join("cluster.key.next"), dir.path().join("cluster.key")).unwrap();
        }
        let mut data = DataDir::open(dir.path()).unwrap();
        data.finish_recovery().unwrap();
        assert_eq!(data.cluster_key().get(), Some(ClusterKey::new([9; 32])), "after step {step}");
        drop(data);
        let data = DataDir::open(dir.path()).unwrap();
        assert_eq!(data.cluster_key().get(), Some(ClusterKey::new([9; 32])), "after step {step}");
        assert!(data.store_path().join("new").exists() && dir.path().join("store.old-1").exists());
    }
}

/// Header of the first segment of the log of member 1 of cluster 7.
const SEGMENT: &str = "504f4e5457414c0001000000ce69f3850700000000000000000000000000000001000000000000000100000000000000\
    00000000000000000000000000000000";

/// The log in an observer's folder may belong to another node.
#[test]
fn a_log_that_no_observer_had_stays() {
    let dir = of_a_member();
    let log = dir.path().join("store/log/00000000000000000001.wal");
    let mut data = DataDir::open(dir.path()).unwrap();
    let observer = |raft_id, cluster| Membership { cluster, node: NodeId(2), raft_id, observer: true };
    for (raft_id, cluster) in [(RaftId(1), ClusterId(7)), (RaftId(20), ClusterId(8))] {
        data.become_other(observer(raft_id, cluster), members(), LogIndex::ZERO).unwrap();
        fs::write(&log, hex::decode(SEGMENT).unwrap()).unwrap();
        let error = data.remove_log().unwrap_err().to_string();
        assert!(error.contains("member 1 of cluster") && error.contains("pontoond removes nothing"), "{error}");
        assert!(log.exists());
    }
    data.become_other(observer(RaftId(20), ClusterId(7)), members(), LogIndex::ZERO).unwrap();
    data.remove_log().unwrap();
    assert!(!log.exists());
}

#[test]
fn only_the_owner_can_read_the_data_folder() {
    use std::os::unix::fs::PermissionsExt;
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let above = tempfile::tempdir().unwrap();
    let dir = above.path().join("made/data");
    drop(DataDir::open(&dir).unwrap());
    assert_eq!((mode(&dir), mode(&above.path().join("made"))), (0o700, 0o755));
    // A folder of an earlier version is restricted; foreign files keep their mode.
    let dir = of_a_member();
    let foreign = dir.path().join("lost+found");
    fs::create_dir(&foreign).unwrap();
    for path in names(dir.path()).iter().chain([&dir.path().to_owned()]) {
        fs::set_permissions(path, fs::Permissions::from_mode(if path.is_dir() { 0o755 } else { 0o644 })).unwrap();
    }
    drop(DataDir::open(dir.path()).unwrap());
    for path in names(dir.path()).iter().chain([&dir.path().to_owned()]).filter(|path| **path != foreign) {
        assert_eq!(mode(path), if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    }
    assert_eq!(mode(&foreign), 0o755);
}
