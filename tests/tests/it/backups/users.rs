//! Tests that users, roles and the auth revision survive a migration from etcd to detcd and back.

use super::*;

#[test]
fn users_outlast_a_killed_etcd_a_backup_of_detcd_and_the_way_back() {
    let untested = "users in backups";
    let (Some(server), Some(ctl), Some(util)) =
        (etcd::peer(untested), etcd::etcdctl(untested), etcd::program("etcdutl"))
    else {
        return;
    };
    let ask = |cluster: &Cluster, words: &str| {
        let mut command = Command::new(&ctl);
        command.envs(etcd::ETCDCTL_ENV).args(["--endpoints", &cluster.endpoints()[0]]);
        let output = command.args(words.split(' ')).output();
        output
            .map(|output| (output.status.success(), String::from_utf8(output.stdout).expect("text")))
            .expect("it starts")
    };
    let mut first = Cluster::start(&sole(&server)).expect("it comes up");
    for words in [
        "user add root:r",
        "user add app:a",
        "role add app",
        "user grant-role app app",
        "auth enable",
        "--user root:r role grant-permission app readwrite --prefix app/",
        "--user app:a put app/key yes",
    ] {
        assert!(ask(&first, words).0, "{words}");
    }
    let questions = [
        "auth status",
        "--user root:r get --prefix a",
        "--user app:a role get app",
        "--user app:a get app/key",
        "--user app:r get app/key",
        "get app/key",
        "--user app:a put another no",
    ];
    let before = questions.map(|words| ask(&first, words));
    assert_eq!(before.each_ref().map(|(is_done, _)| *is_done), [true, true, true, true, false, false, false]);
    first.kill(0);

    let (left, backup) = (first.members()[0].data_dir(), first.folder().join("backup.db"));
    for from in [&left, &backup] {
        // Start only two of the three members: the users must work before all have announced their versions.
        let mut ours = Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("folders and ports");
        for place in 0..2 {
            // A bump would also raise the auth revision.
            let (is_done, said) = restore(&ours, place, from, &[UNBUMPED]);
            assert!(is_done, "{said}");
            ours.launch(place).expect("it starts");
        }
        ours.wait_ready(0).expect("two are a quorum");
        assert_eq!(questions.map(|words| ask(&ours, words)), before);
        let save = |user| ask(&ours, &format!("--user {user} snapshot save {}", backup.display())).0;
        assert_eq!((save("app:a"), save("root:r")), (false, true));
    }
    let mut last = Cluster::prepare(&sole(&server)).expect("a folder and ports");
    let flags = founding(&last, 0);
    let restore = ["snapshot", "restore", backup.to_str().expect("a name")].into_iter();
    run(&util, &restore.chain(flags.iter().map(String::as_str)).collect::<Vec<_>>());
    last.start_all().expect("etcd opens it");
    assert_eq!(questions.map(|words| ask(&last, words)), before);

    // A restore by etcdutl ends the signed tokens from before it.
    let auth_revision = |cluster: &Cluster| {
        let (_, status) = ask(cluster, "auth status");
        status.split_whitespace().last().and_then(|word| word.parse::<u64>().ok()).expect("the auth revision")
    };
    let mut converted = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    let flags = founding(&converted, 0);
    let restore = ["snapshot", "restore", backup.to_str().expect("a name")].into_iter();
    run(&util, &restore.chain(flags.iter().map(String::as_str)).collect::<Vec<_>>());
    converted.start_all().expect("detcd converts it");
    assert!(auth_revision(&converted) > auth_revision(&last));
}
