//! The tools ask etcd for no more than their answer needs. Its own metrics count what they have asked.

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::http::{get, parse_metric_samples};
use kvorum_e2e::peers::ServerUnderTest::Official371;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;

use super::Store;
use crate::runbooks::tools::{etcdctl, run};

const SENT_BYTES: &str = "etcd_network_client_grpc_sent_bytes_total";
const READS: &str = "etcd_mvcc_range_total";

fn start_etcd() -> Option<Store> {
    SingleMemberServer::start(Official371, &["--unsafe-no-fsync"]).map(Store)
}

fn import(store: &Store, keys: impl Iterator<Item = String>, value: &str) {
    let lines = keys.map(|key| format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n"));
    let mut import = etcdctl(&store.0.endpoint(), "import --overwrite --max-txn-ops 128");
    let output = run_to_completion(&mut import, &String::from_iter(lines), LIMIT);
    assert_eq!(output.code, Some(0), "{output:?}");
}

/// Returns the output of a command, and how much it has raised a counter.
fn measure(store: &Store, counter: &str, words: &str) -> (String, f64) {
    let read = || {
        let page = get(store.0.port(), "/metrics").expect("etcd answers");
        parse_metric_samples(&page.body)[counter]
    };
    let before = read();
    let output = run(&mut etcdctl(&store.0.endpoint(), words));
    (output.stdout, read() - before)
}

// `history` used to replay 10,000 revisions with their values, whatever their size.
#[test]
fn short_history_does_not_download_the_old_values() {
    let Some(store) = start_etcd() else { return };
    let value = "x".repeat(100_000);
    for _ in 0..200 {
        store.put_text("/big/key", &value);
    }
    let (output, bytes) = measure(&store, SENT_BYTES, "history --prefix /big/");
    assert_eq!(output.matches("/big/key").count(), 20, "{output}");
    assert!(bytes < 5e6, "{bytes} of 20 MB");
}

#[test]
fn one_namespace_does_not_download_the_others() {
    let Some(store) = start_etcd() else { return };
    let keys = (0..2000).map(|it| format!("/registry/pods/n{}/p{it}", it % 100));
    import(&store, keys, &"x".repeat(1000));
    for words in [
        "get -n n1 -w yaml",
        "export -n n1",
        "du -n n1",
        "diff 1 -n n1 --values",
    ] {
        let (output, bytes) = measure(&store, SENT_BYTES, words);
        assert!(output.contains("pods"), "{words}: {output}");
        assert!(bytes < 1e5, "{words}: {bytes} of 2 MB");
    }
}

// Both used to read each changed key by itself.
#[test]
fn diff_and_undo_read_runs_of_keys() {
    let Some(store) = start_etcd() else { return };
    let keys = || (0..2000).map(|it| format!("/a/{it}"));
    import(&store, keys(), "old");
    let old = store.json("get /a/0")["header"]["revision"].clone();
    import(&store, keys().step_by(2), "new");
    store.run("del --prefix /a/1");
    for words in [
        format!("diff {old} --prefix /a/ --values"),
        format!("undo --to {old} --prefix /a/"),
    ] {
        let (output, reads) = measure(&store, READS, &words);
        assert_eq!(output.matches(" /a/").count(), 1556, "{words}");
        assert!(reads < 100.0, "{words}: {reads}");
    }
}
