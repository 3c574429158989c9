//! Parses names and serial numbers from certificates and revocation lists.
//!
//! The input is untrusted; anything malformed is rejected.

use std::collections::BTreeSet;
use std::net::IpAddr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::X509Name;

/// A certificate's serial number: big-endian, without leading zeros.
pub(super) type CertificateSerial = Vec<u8>;

/// The serial number and names of a certificate.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CertificateIdentity {
    pub(super) serial: CertificateSerial,
    /// The last common name of the certificate's subject; empty when there is none.
    pub(super) common_name: String,
    /// DNS subject alternative names.
    pub(super) hosts: Vec<String>,
    /// IP subject alternative names.
    pub(super) addresses: Vec<IpAddr>,
}

impl CertificateIdentity {
    /// Returns `None` if `der` is not a valid certificate.
    pub(super) fn parse_der(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let mut identity = Self {
            serial: strip_serial_leading_zeros(certificate.raw_serial()),
            common_name: common_name(certificate.subject())?,
            ..Self::default()
        };
        let names = certificate.subject_alternative_name().ok()?;
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            identity.add_subject_alt_name(name)?;
        }
        Some(identity)
    }

    fn add_subject_alt_name(&mut self, name: &GeneralName<'_>) -> Option<()> {
        match name {
            GeneralName::DNSName(host) => self.hosts.push((*host).to_owned()),
            GeneralName::IPAddress(bytes) => self.addresses.push(parse_ip_address(bytes)?),
            GeneralName::Invalid(..) => return None,
            _ => {}
        }
        Some(())
    }
}

/// Returns `None` if `der` is not a valid CRL.
pub(super) fn parse_revoked_serials(der: &[u8]) -> Option<BTreeSet<CertificateSerial>> {
    let (_, list) = CertificateRevocationList::from_der(der).ok()?;
    let revoked = list.iter_revoked_certificates();
    Some(
        revoked
            .map(|it| strip_serial_leading_zeros(it.raw_serial()))
            .collect(),
    )
}

fn strip_serial_leading_zeros(integer: &[u8]) -> CertificateSerial {
    let zeros = integer.iter().take_while(|byte| **byte == 0).count();
    integer[zeros..].to_vec()
}

/// The last common name of a subject; empty without one.
fn common_name(subject: &X509Name<'_>) -> Option<String> {
    subject
        .iter_common_name()
        .last()
        .map_or(Some(String::new()), |name| {
            String::from_utf8(name.as_slice().to_vec()).ok()
        })
}

fn parse_ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let sixteen = || <[u8; 16]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| sixteen()).ok()
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use proptest::prelude::*;
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, KeyIdMethod,
        KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
    };

    use super::{CertificateIdentity, parse_revoked_serials};

    fn self_signed_certificate(
        names: &[&str],
        common_name: &str,
        serial: &[u8],
    ) -> CertifiedIssuer<'static, KeyPair> {
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("valid names");
        params
            .distinguished_name
            .push(DnType::OrganizationName, "org");
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        params.serial_number = Some(SerialNumber::from_slice(serial));
        params.key_usages = vec![KeyUsagePurpose::CrlSign, KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().expect("generate key");
        CertifiedIssuer::self_signed(params, key).expect("sign certificate")
    }

    fn crl_with_serials(serials: &[&[u8]]) -> Vec<u8> {
        let revoked = |serial: &&[u8]| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: date_time_ymd(2026, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2099, 1, 1),
            crl_number: SerialNumber::from_slice(&[1]),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let issuer = self_signed_certificate(&[], "ca", &[1]);
        let list = params.signed_by(&issuer).expect("sign CRL");
        list.der().to_vec()
    }

    #[test]
    fn parses_certificate_names_and_serial() {
        let certificate = self_signed_certificate(
            &["a.example", "*.b.example", "10.0.0.1", "::1"],
            "n\u{e4}me",
            &[0x81, 2, 3],
        );
        let read = CertificateIdentity::parse_der(certificate.der()).expect("valid certificate");
        let addresses: [IpAddr; 2] = ["10.0.0.1", "::1"].map(|text| text.parse().expect(text));
        assert_eq!(
            read,
            CertificateIdentity {
                serial: vec![0x81, 2, 3],
                common_name: "n\u{e4}me".to_owned(),
                hosts: vec!["a.example".to_owned(), "*.b.example".to_owned()],
                addresses: addresses.to_vec(),
            }
        );
    }

    #[test]
    fn parses_crl_serials_and_rejects_invalid_crls() {
        let read =
            parse_revoked_serials(&crl_with_serials(&[&[0, 0x81, 2], &[7]])).expect("valid CRL");
        assert_eq!(
            read.into_iter().collect::<Vec<_>>(),
            [vec![7], vec![0x81, 2]]
        );
        assert!(parse_revoked_serials(&crl_with_serials(&[])).is_some_and(|read| read.is_empty()));
        // Certificates and CRLs are not mistaken for each other.
        assert_eq!(
            parse_revoked_serials(self_signed_certificate(&["a"], "a", &[1]).der()),
            None
        );
        assert_eq!(
            CertificateIdentity::parse_der(&crl_with_serials(&[&[1]])),
            None
        );
        // Accepting a truncated CRL would admit revoked clients.
        let whole = crl_with_serials(&[&[1], &[2]]);
        for bytes in 0..whole.len() {
            assert_eq!(parse_revoked_serials(&whole[..bytes]), None, "{bytes}");
        }
    }

    proptest! {
        #[test]
        fn corrupt_certificates_and_crls_never_panic(
            at in 0_usize..600,
            byte: u8,
            rubbish: Vec<u8>,
        ) {
            let mut bytes = self_signed_certificate(&["a.example", "10.0.0.1"], "a", &[1]).der().to_vec();
            if let Some(place) = bytes.get_mut(at) {
                *place = byte;
            }
            let _ = CertificateIdentity::parse_der(&bytes);
            let _ = CertificateIdentity::parse_der(&rubbish);
            let _ = parse_revoked_serials(&bytes);
            let _ = parse_revoked_serials(&rubbish);
        }
    }
}
