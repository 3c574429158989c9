//! S3 servers whose replies fail, are cut short, or deny what a limited policy denies.

use kvorum_e2e::rng::TestRng;
use kvorum_e2e::warnings::{self, causes};

use super::mock_s3::{MockS3, Reply, Request};
use super::setup::Site;

/// Spoils one reply in `times`, in any way that a server or a proxy may.
pub(super) fn spoil_replies(seed: u64, times: u64) -> impl FnMut(&Request, &mut Reply) + Send {
    let mut random = TestRng::new(seed);
    move |request, reply| {
        if !random.once_in(times) || reply.body.is_empty() {
            return;
        }
        let part = 1 + random.random_below(reply.body.len() as u64) as usize;
        match random.random_below(if request.is_listing() { 5 } else { 2 }) {
            0 => *reply = Reply::error(503, "SlowDown"),
            1 => reply.unsent = part,
            2 => *reply = Reply::error(200, "InternalError"),
            3 => reply.body.truncate(part - 1),
            _ => {
                let page = String::from_utf8_lossy(&reply.body);
                reply.body = page.replace("NextContinuationToken", "NextMarker").into();
            }
        }
    }
}

/// Returns the revision of the last of ten log objects.
fn ship_and_stop(site: &mut Site) -> i64 {
    site.launch(&[]);
    let revision = (0..10).fold(0, |_, _| site.put_and_ship("value"));
    site.cluster.terminate(0);
    revision
}

/// An error with the status 200 was taken for the last page, and the export gave an older state as the newest.
#[test]
fn export_has_the_newest_state_or_fails_whatever_happens_to_the_replies() {
    let Some((s3, mut site)) = MockS3::with_site() else {
        return;
    };
    let (revision, mut successes) = (ship_and_stop(&mut site), 0);
    for seed in 0..12 {
        s3.set_rule(spoil_replies(seed, 5));
        let output = site.backup("verify");
        let is_newest = output.stdout.contains(&format!("revision {revision} of"));
        assert!(is_newest || output.code == Some(1), "{seed}: {output:?}");
        successes += usize::from(is_newest);
    }
    assert!(successes >= 8, "{successes}: requests must be repeated");

    s3.set_rule(|request, reply| {
        if request.query.contains_key("continuation-token") {
            *reply = Reply::error(200, "InternalError");
        }
    });
    site.assert_fails("verify", &["cannot list", "InternalError"]);
}

/// Ceph denies a request for a missing object if the permission to list is limited to a prefix.
#[test]
fn restore_needs_no_more_than_the_listing_of_its_prefix() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some((s3, mut site)) = MockS3::with_site() else {
        return;
    };
    s3.set_rule(|request, reply| {
        let prefix = request.query.get("prefix").cloned().unwrap_or_default();
        if reply.status == 404 || (request.is_listing() && !prefix.starts_with("prod/")) {
            *reply = Reply::error(403, "AccessDenied");
        }
    });
    ship_and_stop(&mut site);
    site.cluster.wipe_data(0);
    site.launch(&["--kvorum-restore", &site.url.clone()]);
    assert_eq!(site.cluster.etcdctl_ok(&["get", "key"]), "key\nvalue\n");

    site.cluster.kill(0);
    site.cluster.wipe_data(0);
    site.cluster.launch(0);
    site.expect_log_line("--kvorum-restore has been used before");
}

#[test]
fn region_of_the_bucket_is_named() {
    let Some((s3, mut site)) = MockS3::with_site() else {
        return;
    };
    for (status, code) in [
        (400, "AuthorizationHeaderMalformed"),
        (301, "PermanentRedirect"),
    ] {
        s3.set_rule(move |_, reply| {
            *reply = Reply::error(status, code);
            reply.headers = "x-amz-bucket-region: eu-north-1\r\n".to_owned();
        });
        site.assert_fails("list", &["set AWS_REGION=eu-north-1"]);
    }
    site.cluster.restart(0);
    site.wait_for("a finding", || {
        site.doctor().contains("the bucket is in another region")
    });
}

#[test]
fn variables_that_choose_credentials_are_honoured_or_refused() {
    let Some((s3, mut site)) = MockS3::with_site() else {
        return;
    };
    let endpoint = site.variables[0].1.clone();
    // Without a key, the client would ask the mock for the instance's role.
    site.variables.truncate(2);
    s3.set_rule(|_, reply| *reply = Reply::error(400, "AskedAnyway"));
    for (name, value, text) in [
        (
            "AWS_EC2_METADATA_DISABLED",
            "TRUE",
            "rules out the instance's role",
        ),
        ("AWS_EC2_METADATA_DISABLED", "false", "AskedAnyway"),
        (
            "AWS_EC2_METADATA_DISABLED",
            "maybe",
            "must be true or false",
        ),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            &endpoint,
            "only with AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        ),
        (
            "AWS_USE_FIPS_ENDPOINT",
            "true",
            "contradicts AWS_ENDPOINT_URL",
        ),
    ] {
        site.variables.push((name.into(), value.into()));
        site.assert_fails("list", &[text]);
        site.variables.pop();
    }
}
