//! Reading certificates, keys, CA files and revocation lists.

use std::fs;
use std::net::IpAddr;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kvorum_net::files::pem::PemFile;
use kvorum_net::files::{CertKeyFiles, Roots, read_revoked_serials};
use kvorum_net::x509::Certificate;
use proptest::prelude::*;
use rcgen::{
    CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber, date_time_ymd,
};

use super::{Authority, assert_contains};

/// Writes a text the way some program would.
type Form<'a> = &'a dyn Fn(&str) -> Vec<u8>;

fn trusted_names(ca: &Authority, content: impl AsRef<[u8]>) -> Vec<String> {
    let roots = Roots::load(Some(&ca.write("bundle", content))).expect("a usable bundle");
    roots
        .certificates
        .iter()
        .map(|it| it.common_name().to_owned())
        .collect()
}

#[test]
fn pem_files_are_read_as_editors_and_templates_leave_them() {
    let (one, two) = (Authority::new("one"), Authority::new("two"));
    let pair = one.issue("a", |_| {});
    let utf16 =
        |text: &str, to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes).collect();
    let forms: [Form<'_>; 10] = [
        &|text| text.replace('\n', "\r\n").into(),
        &|text| text.replace('\n', "\r").into(),
        &|text| text.replace('\n', " \t\n\n").into(),
        &|text| text.replace('\n', "\n    ").into(),
        &|text| text.replace("-----BEGIN", "\u{feff}-----BEGIN").into(),
        &|text| text.replace("-----\n-----", "----------").trim_end().into(),
        &|text| {
            text.replace("-----BEGIN", "Bag Attributes\n  name: é\n-----BEGIN")
                .into()
        },
        &|text| format!("{}\n{text}{}", &text[..90], &text[..90]).into(),
        &|text| utf16(&format!("\u{feff}{text}"), u16::to_le_bytes),
        &|text| utf16(&format!("\u{feff}{text}"), u16::to_be_bytes),
    ];
    let read = |path| fs::read_to_string(path).expect("a file");
    for (index, form) in forms.iter().enumerate() {
        let bundle = form(&(one.issuer.pem() + &two.issuer.pem()));
        assert_eq!(trusted_names(&one, bundle), ["one", "two"], "form {index}");
        let both = one.write("both", form(&(read(&pair.key) + &read(&pair.cert))));
        let files = CertKeyFiles {
            cert: both.clone(),
            key: both,
        };
        assert_eq!(
            files.load().expect("a pair").1.common_name(),
            "a",
            "form {index}"
        );
    }
}

#[test]
fn disabled_or_damaged_ca_is_not_trusted() {
    let (one, two) = (Authority::new("one"), Authority::new("two"));
    let second = two.issuer.pem();
    for disabled in [
        format!("#{second}"),
        second.replace("-----END", "#-----END"),
        second.replace('\n', "\n# "),
        second.replace("END CERTIFICATE", "END OTHER"),
        second.replacen("-----\n", "----- old\n", 1),
    ] {
        assert_eq!(
            trusted_names(&one, one.issuer.pem() + &disabled),
            ["one"],
            "{disabled}"
        );
    }
    let relabelled = second.replace("CERTIFICATE", "X509 CERTIFICATE");
    assert_eq!(trusted_names(&one, relabelled + &second), ["two"]);
    let cut_off = one.write("bundle", format!("\n{}\n{second}", &second[..90]));
    assert_contains(
        &Roots::load(Some(&cut_off)).expect("one CA").skipped[0],
        "line 2 is cut off",
    );
}

#[test]
fn unusable_file_is_named_with_cause_and_remedy() {
    let ca = Authority::new("ca");
    let (pair, other) = (ca.issue("a", |_| {}), ca.issue("b", |_| {}));
    let read = |path| fs::read_to_string(path).expect("a file");
    let key = read(&pair.key);
    let cases: [(Vec<u8>, &str); 10] = [
        (Vec::new(), "the file is empty; write it again"),
        (
            key[..90].into(),
            "line 1 is cut off or damaged; copy it again",
        ),
        (
            key.replace('\n', "\\n").into(),
            "not on a line of its own; restore",
        ),
        (BASE64.encode(&key).into(), "base64 -d"),
        (
            ca.issuer.der().to_vec(),
            "probably DER or PKCS #12; convert",
        ),
        (
            read(&pair.cert).into(),
            "\"CERTIFICATE\" instead; check whether the files have been switched",
        ),
        (
            key.replace("PRIVATE", "ENCRYPTED PRIVATE").into(),
            "encrypted; remove the passphrase",
        ),
        (
            key.replacen('\n', "\nProc-Type: 4,ENCRYPTED\n\n", 1).into(),
            "encrypted; remove the passphrase",
        ),
        (
            key.replace("PRIVATE", "OPENSSH PRIVATE").into(),
            "ssh-keygen",
        ),
        (
            read(&other.key).into(),
            "private key does not match certificate",
        ),
    ];
    for (content, expected) in cases {
        let files = CertKeyFiles {
            cert: pair.cert.clone(),
            key: ca.write("bad.key", content),
        };
        let error = files.load().expect_err(expected);
        assert_contains(&error, expected);
        assert_contains(&error, "bad.key");
    }
}

#[test]
fn revocation_lists_are_read_completely_or_not_at_all() {
    let ca = Authority::new("ca");
    let list = |serial: &[u8]| {
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2099, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: SerialNumber::from_slice(serial),
                revocation_time: date_time_ymd(2026, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&ca.issuer).expect("a list")
    };
    let read = |content: &[u8]| {
        read_revoked_serials(&ca.write("crl", content))
            .ok()
            .map(Vec::from_iter)
    };
    let (first, second) = (list(&[0, 0x81, 2]), list(&[7]));
    let revoked = ca.issue("a", |params| params.serial_number = Some(0x8102.into()));
    assert_eq!(
        read(first.der()),
        Some(vec![revoked.load().expect("a pair").1.serial().clone()])
    );
    let both = first.pem().expect("PEM") + &second.pem().expect("PEM");
    assert_eq!(read(both.as_bytes()), Some(vec![vec![7], vec![0x81, 2]]));
    assert_eq!(read(&both.as_bytes()[..both.len() - 40]), None);
    assert_eq!(read(ca.issuer.der()), None);
    for length in 0..first.der().len() {
        assert_eq!(read(&first.der()[..length]), None, "{length}");
    }
}

static SAMPLE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let ca = Authority::new("ca");
    ca.issue("a", |_| {})
        .load()
        .expect("a pair")
        .1
        .der()
        .to_vec()
});

#[test]
fn certificate_must_be_exactly_one_element_in_der() {
    assert!(Certificate::parse(&SAMPLE).is_ok());
    assert!(Certificate::parse(&[&SAMPLE[..], &[5, 0]].concat()).is_err());
    let longer_length = [&[0x30, 0x83, 0], &SAMPLE[2..]].concat();
    assert!(Certificate::parse(&longer_length).is_err());
}

proptest! {
    #[test]
    fn corrupt_input_never_panics(at in 0..SAMPLE.len(), byte: u8, rubbish: Vec<u8>) {
        let mut bytes = SAMPLE.clone();
        bytes[at] = byte;
        for input in [bytes, rubbish] {
            drop(Certificate::parse(&input));
            drop(PemFile::parse(&input).private_key());
        }
    }
}

/// A peer whose certificate lists neither may connect from any address.
#[test]
fn certificate_lists_its_hosts_and_addresses() {
    let params = rcgen::CertificateParams::new(["m1", "192.0.2.1"].map(String::from)).unwrap();
    let issued =
        params.self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let certificate = Certificate::parse(issued.unwrap().der()).unwrap();
    assert_eq!(certificate.hosts(), ["m1"]);
    assert_eq!(certificate.addresses(), [IpAddr::from([192, 0, 2, 1])]);
}
