//! Targets and seeds for certificates, PEM files and client hellos.

use std::sync::LazyLock;
use std::time::Duration;

use kvorum_net::files::pem::PemFile;
use kvorum_net::x509::{Certificate, Chain, Purpose};
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, CustomExtension, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints, SanType, SigningKey as _,
};
use rustls::pki_types::UnixTime;

/// The key of all certificates. Ed25519 signatures are deterministic and have a fixed length.
static KEY: LazyLock<KeyPair> = LazyLock::new(|| {
    let pkcs8_header = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    KeyPair::try_from([&pkcs8_header[..], &[7; 32]].concat())
        .expect("any 32 bytes are an Ed25519 key")
});

/// A leaf, an intermediate and a root.
static CHAIN: LazyLock<[rcgen::Certificate; 3]> =
    LazyLock::new(|| build_chain().expect("the parameters are valid"));

fn build_chain() -> Result<[rcgen::Certificate; 3], rcgen::Error> {
    let [mut leaf, mut intermediate, root] = ["leaf", "intermediate", "root"].map(|name| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        params
    });
    leaf.subject_alt_names = vec![
        SanType::DnsName("*.a.example".try_into()?),
        SanType::IpAddress([10, 0, 0, 1].into()),
        SanType::Rfc822Name("\"user\"@a.example".try_into()?),
        SanType::URI("spiffe://user@a.example:1/a%20b?c#d".try_into()?),
    ];
    intermediate.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![
            GeneralSubtree::DnsName(".example".into()),
            GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8)),
        ],
        excluded_subtrees: vec![GeneralSubtree::Rfc822Name("other@a.example".into())],
    });
    let extension =
        |id, der: &[u8]| CustomExtension::from_oid_content(&[2, 5, 29, id], der.to_vec());
    // The intermediate asserts policy 1.2.3, maps it to the leaf's 1.2.4, requires a policy and inhibits anyPolicy.
    leaf.custom_extensions = vec![extension(32, b"\x30\x06\x30\x04\x06\x02\x2a\x04")];
    intermediate.custom_extensions = vec![
        extension(32, b"\x30\x06\x30\x04\x06\x02\x2a\x03"),
        extension(33, b"\x30\x0a\x30\x08\x06\x02\x2a\x03\x06\x02\x2a\x04"),
        extension(36, b"\x30\x03\x80\x01\x00"),
        extension(54, b"\x02\x01\x00"),
    ];
    Ok([
        leaf.signed_by(&*KEY, &Issuer::from_params(&intermediate, &*KEY))?,
        intermediate.signed_by(&*KEY, &Issuer::from_params(&root, &*KEY))?,
        root.self_signed(&*KEY)?,
    ])
}

pub(crate) fn certificate_seeds() -> Vec<Vec<u8>> {
    CHAIN.iter().map(|it| it.der().to_vec()).collect()
}

/// Signs a mutated certificate again, so that the verifier gets to the rules behind the signature.
pub(crate) fn repair_signature(der: &mut [u8]) -> Option<()> {
    const HEADER_BYTES: usize = 4;
    /// The algorithm and the header of the bit string.
    const BEFORE_SIGNATURE_BYTES: usize = 10;
    let (rest, signature) = der.split_last_chunk_mut::<64>()?;
    let signed = rest.get(HEADER_BYTES..rest.len().checked_sub(BEFORE_SIGNATURE_BYTES)?)?;
    signature.copy_from_slice(&KEY.sign(signed).ok()?);
    Some(())
}

/// Tries a certificate at each place of a valid chain. Only the root may have a wrong signature.
pub(crate) fn fuzz_certificate(bytes: &[u8]) -> bool {
    let Ok(certificate) = Certificate::parse(bytes) else {
        return false;
    };
    let _ = ["b.a.example", "10.0.0.1"].map(|host| certificate.check_host(host));
    let [as_leaf, as_intermediate, as_root] = [0, 1, 2].map(|place| {
        let mut chain = CHAIN.each_ref().map(|it| &it.der()[..]);
        chain[place] = bytes;
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1 << 30));
        let verdict = Certificate::parse(chain[2]).and_then(|root| {
            Chain::parse(chain[0], &chain[1..2])?.verify(&[root], Purpose::Server, now)
        });
        verdict.is_ok()
    });
    if as_leaf || as_intermediate {
        let mut signed = bytes.to_vec();
        repair_signature(&mut signed);
        assert_eq!(
            signed, bytes,
            "a certificate with a wrong signature was trusted"
        );
    }
    as_leaf || as_intermediate || as_root
}

pub(crate) fn pem_seeds() -> Vec<Vec<u8>> {
    let text = format!("comment\n{}{}", KEY.serialize_pem(), CHAIN[2].pem());
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    vec![
        text.into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ]
}

pub(crate) fn fuzz_pem(bytes: &[u8]) -> bool {
    let file = PemFile::parse(bytes);
    assert!(file.blocks.is_sorted_by_key(|block| block.line));
    let _ = file.missing("certificate");
    file.private_key().is_ok()
}

/// A client hello with an invalid server name, in one record and in several.
pub(crate) fn client_hello_seeds() -> Vec<Vec<u8>> {
    let sized = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let names = sized(&[vec![0], sized(b"host:2379")].concat());
    let extensions = sized(&[vec![0, 23, 0, 0, 0, 0], sized(&names)].concat());
    // Version and random bytes, no session, one cipher suite, no compression.
    let body = [vec![3; 34], vec![0, 0, 2, 0x13, 1, 1, 0], extensions].concat();
    let hello = [vec![1, 0], sized(&body)].concat();
    let record = |fragment| [vec![22, 3, 1], sized(fragment)].concat();
    vec![record(&hello), hello.chunks(13).flat_map(record).collect()]
}
