//! Tests that the check finds the certificates that the member's peers would refuse.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, date_time_ymd,
};

use crate::preflight::report::{Report, Scratch, check_command};

const FLAGS: &str = "--name a --data-dir data
    --listen-peer-urls https://127.0.0.1:1 --initial-advertise-peer-urls https://127.0.0.1:1
    --peer-cert-file peer.pem --peer-key-file peer.key --peer-trusted-ca-file ca.pem --peer-client-cert-auth";

/// The parameters of a valid chain, which each case spoils in one way.
struct Chain {
    root: CertificateParams,
    intermediate: CertificateParams,
    leaf: CertificateParams,
    /// Whether the CA file holds the leaf instead of the root.
    is_pinned: bool,
}

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn critical_extension(oid: &[u64], content: &[u8]) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(oid, content.to_vec());
    extension.set_criticality(true);
    extension
}

fn check_chain(spoil: fn(&mut Chain)) -> Report {
    let mut chain = Chain {
        root: authority("root"),
        intermediate: authority("intermediate"),
        leaf: CertificateParams::new(["127.0.0.1".to_owned()]).expect("a valid name"),
        is_pinned: false,
    };
    spoil(&mut chain);
    let new_key = || KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let root = CertifiedIssuer::self_signed(chain.root, new_key()).expect("a root");
    let intermediate =
        CertifiedIssuer::signed_by(chain.intermediate, new_key(), &root).expect("an intermediate");
    let key = new_key();
    let leaf = chain.leaf.signed_by(&key, &intermediate).expect("a leaf");
    let scratch = Scratch::new();
    scratch.write(
        "ca.pem",
        &if chain.is_pinned {
            leaf.pem()
        } else {
            root.pem()
        },
    );
    scratch.write("peer.pem", &(leaf.pem() + &intermediate.pem()));
    scratch.write("peer.key", &key.serialize_pem());
    Report::run(&mut check_command(&scratch.0, FLAGS))
}

#[test]
fn check_accepts_valid_chains() {
    check_chain(|_| {}).assert_exactly(&[]);
    check_chain(|chain| chain.is_pinned = true).assert_exactly(&[]);
}

/// The check passed, and the start failed.
#[test]
fn check_reports_that_no_authority_could_verify_clients() {
    let scratch = Scratch::new();
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    scratch.write("own.pem", &own.cert.pem());
    scratch.write("own.key", &own.signing_key.serialize_pem());
    let flags = "--listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 \
                 --cert-file=own.pem --key-file=own.key --client-cert-auth";
    let mut command = check_command(&scratch.0, flags);
    command
        .env("SSL_CERT_FILE", "/dev/null")
        .env("SSL_CERT_DIR", "/no-such-folder");
    Report::run(&mut command).assert_exactly(&[("certificates", "no trusted CA")]);
}

#[test]
fn check_reports_chains_that_peers_would_refuse() {
    let cases: [fn(&mut Chain); 8] = [
        |chain| chain.intermediate.key_usages = vec![KeyUsagePurpose::DigitalSignature],
        |chain| chain.root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
        |chain| chain.root.not_after = date_time_ymd(2001, 1, 1),
        |chain| chain.root.not_before = date_time_ymd(3001, 1, 1),
        |chain| {
            chain.root.custom_extensions =
                vec![critical_extension(&[1, 3, 6, 1, 4, 1, 32473, 1], &[5, 0])];
        },
        |chain| {
            chain.is_pinned = true;
            chain.leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        },
        // Policy constraints with `requireExplicitPolicy: 0`, above a leaf without policies.
        |chain| {
            chain.intermediate.custom_extensions =
                vec![critical_extension(&[2, 5, 29, 36], &[0x30, 3, 0x80, 1, 0])];
        },
        |chain| chain.leaf.not_after = date_time_ymd(2001, 1, 1),
    ];
    for (number, spoil) in cases.into_iter().enumerate() {
        println!("case {number}");
        check_chain(spoil).assert_has("certificates", ".pem");
    }
}

#[test]
fn certificate_without_a_common_name_is_named_by_its_host() {
    let report = check_chain(|chain| {
        chain.leaf.distinguished_name = rcgen::DistinguishedName::new();
        chain.leaf.not_after = date_time_ymd(2001, 1, 1);
    });
    report.assert_has("certificates", r#"for "127.0.0.1""#);
}
