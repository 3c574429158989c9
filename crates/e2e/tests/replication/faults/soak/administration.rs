//! The manual's procedures for users, revoked certificates, quotas and copies of keys.

use kvorum_e2e::grpc::RawGrpcError;
use kvorum_e2e::rng::TestRng;
use kvorum_e2e::warnings;
use kvorum_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};

use super::checks::ask;
use super::clients::{self, BULK_KEYS, BULK_PREFIX, prefix_end};
use super::site::Site;
use super::truth::Host;

/// A healthy member of a cluster that must serve.
fn pick_serving(site: &Site, rng: &mut TestRng) -> Option<usize> {
    let host = site.truth.pick(rng, |it| it.is_healthy() && it.is_voter());
    host.filter(|_| site.truth.must_serve())
}

/// Writes `key` with the certificate in the files called `name`.
fn put_as(site: &Site, name: &str, host: usize, key: &str) -> Result<(), RawGrpcError> {
    let put = PutRequest {
        key: key.to_owned().into(),
        ..PutRequest::default()
    };
    let connect = clients::connector(site.cluster.folder(), name);
    site.call_as(&connect, host, "KV/Put", &put)
}

fn fails_with(outcome: Result<(), RawGrpcError>, text: &str) -> bool {
    outcome.is_err_and(|it| it.to_string().contains(text))
}

/// Authentication stays off until the faults have ended. Then all members deny a stranger.
pub(super) fn pause_authentication(site: &mut Site, _: &mut TestRng) {
    site.etcdctl("auth disable");
    site.errands.push(Box::new(|site| {
        site.wait_for("no service: authentication stays off", |site| {
            site.etcdctl("auth enable").code == Some(0)
        });
        site.settle();
        for host in site.truth.select(Host::is_member) {
            site.wait_for(&format!("open store: n{host} lets anyone write"), |site| {
                fails_with(put_as(site, "member", host, "~open"), "permission denied")
            });
        }
    }));
}

/// A running member turns a certificate away once it is on the list.
pub(super) fn revoke(site: &mut Site, rng: &mut TestRng) {
    warnings::allow(&["closing connection with a revoked certificate"]);
    let Some(host) = pick_serving(site, rng) else {
        return;
    };
    site.authority.issue_certificate("stolen", "root", &[]);
    site.authority.write_revocation_list("revoked.crl", &[]);
    site.set_and_restart(host, "client-crl-file", "revoked.crl");
    site.wait_for("no service: for a valid certificate", |site| {
        put_as(site, "stolen", host, "~stolen").is_ok()
    });
    site.authority
        .write_revocation_list("revoked.crl", &["stolen"]);
    site.wait_for("no revocation: of a client's certificate", |site| {
        site.serves(host) && put_as(site, "stolen", host, "~stolen").is_err()
    });
    // Only serial numbers are compared, and the next CA uses them again.
    site.authority.write_revocation_list("revoked.crl", &[]);
}

/// A prefix reaches its limit, which the operator then lifts without a restart.
pub(super) fn limit_prefix(site: &mut Site, rng: &mut TestRng) {
    let Some(host) = pick_serving(site, rng).filter(|_| site.has_flag("--kvorum-quota-file"))
    else {
        return;
    };
    site.replace_file("quotas.yaml", "- {prefix: ~team/, keys: 3}\n");
    site.set_and_restart(host, "kvorum-quota-file", "quotas.yaml");
    let mut put = |site: &Site| put_as(site, "root", host, &format!("~team/{}", rng.next_u64()));
    site.wait_for("no quota: for a prefix", |site| {
        fails_with(put(site), "quota of prefix")
    });
    site.replace_file("quotas.yaml", "[]\n");
    site.wait_for("no way out: of a full prefix", |site| put(site).is_ok());
}

/// Copies the bulk keys to another prefix, and repeats what a fault interrupts.
pub(super) fn export_and_import(site: &mut Site, rng: &mut TestRng) {
    const COPY: &str = "~copy/";
    let Some(host) = pick_serving(site, rng).filter(|_| site.has_flag("--kvorum-restore")) else {
        return;
    };
    let import = format!("import keys.jsonl --prefix {BULK_PREFIX} --dest-prefix {COPY}");
    site.wait_for("no copy: of a prefix", |site| {
        let export = site.etcdctl_at(&[host], &format!("export {BULK_PREFIX}"));
        site.replace_file("keys.jsonl", &export.stdout);
        export.code == Some(0) && site.etcdctl_at(&[host], &import).code == Some(0)
    });
    let count = RangeRequest {
        key: COPY.into(),
        range_end: prefix_end(COPY).into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let copy: RangeResponse = ask(site, host, |site| site.call(host, "KV/Range", &count));
    assert_eq!(copy.count, BULK_KEYS as i64, "wrong copy: of a prefix");
}
