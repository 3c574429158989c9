//! Cipher suites by the names that Go gives them.
//!
//! Source: Go 1.25 `crypto/tls/cipher_suites.go` (`CipherSuites`, `InsecureCipherSuites`); etcd v3.7.1
//! `client/pkg/tlsutil/cipher_suites.go` (`GetCipherSuite`).

/// Each cipher suite's name, IANA ID and whether it is supported. Unsupported suites lack forward secrecy or
/// use a broken cipher.
const SUITES: [(&str, u16, bool); 27] = [
    ("TLS_AES_128_GCM_SHA256", 0x1301, true),
    ("TLS_AES_256_GCM_SHA384", 0x1302, true),
    ("TLS_CHACHA20_POLY1305_SHA256", 0x1303, true),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", 0xc02b, true),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", 0xc02c, true),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", 0xc02f, true),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", 0xc030, true),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca8, true),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", 0xcca8, true),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        0xcca9,
        true,
    ),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", 0xcca9, true),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", 0xc009, false),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA", 0xc00a, false),
    ("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA", 0xc013, false),
    ("TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA", 0xc014, false),
    ("TLS_RSA_WITH_RC4_128_SHA", 0x0005, false),
    ("TLS_RSA_WITH_3DES_EDE_CBC_SHA", 0x000a, false),
    ("TLS_RSA_WITH_AES_128_CBC_SHA", 0x002f, false),
    ("TLS_RSA_WITH_AES_256_CBC_SHA", 0x0035, false),
    ("TLS_RSA_WITH_AES_128_CBC_SHA256", 0x003c, false),
    ("TLS_RSA_WITH_AES_128_GCM_SHA256", 0x009c, false),
    ("TLS_RSA_WITH_AES_256_GCM_SHA384", 0x009d, false),
    ("TLS_ECDHE_ECDSA_WITH_RC4_128_SHA", 0xc007, false),
    ("TLS_ECDHE_RSA_WITH_RC4_128_SHA", 0xc011, false),
    ("TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA", 0xc012, false),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256", 0xc023, false),
    ("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256", 0xc027, false),
];

/// Returns the IANA IDs of the supported cipher suites among `names`. Hardening guides list weak suites next
/// to good ones.
///
/// # Errors
/// A name is unknown, or all suites are weak.
pub fn supported_cipher_suite_ids(names: &[String]) -> Result<Vec<u16>, String> {
    let mut numbers = Vec::new();
    for name in names {
        match SUITES.iter().find(|(known, ..)| known == name) {
            Some((_, number, true)) => numbers.push(*number),
            Some((.., false)) => {}
            None => return Err(format!("unexpected TLS cipher suite {name:?}")),
        }
    }
    match names.first() {
        Some(name) if numbers.is_empty() => Err(format!(
            "none of the configured TLS cipher suites is supported (the first is {name:?}): each \
             lacks forward secrecy or uses a weak cipher; add an ECDHE suite with GCM or \
             CHACHA20"
        )),
        _ => Ok(numbers),
    }
}

/// Returns the weak cipher suites that [`supported_cipher_suite_ids`] leaves out.
#[must_use]
pub fn weak_cipher_suites(names: &[String]) -> Vec<&'static str> {
    SUITES
        .iter()
        .filter(|(suite, _, supported)| !supported && names.iter().any(|name| name == suite))
        .map(|(suite, ..)| *suite)
        .collect()
}

#[cfg(test)]
mod tests {
    use rustls::crypto::aws_lc_rs;

    use super::SUITES;

    #[test]
    fn supported_cipher_suites_match_rustls() {
        let available = aws_lc_rs::default_provider().cipher_suites;
        let available: Vec<u16> = available.iter().map(|suite| suite.suite().into()).collect();
        for (name, number, supported) in SUITES {
            assert_eq!(available.contains(&number), supported, "{name}");
        }
        let listed = |number: &u16| SUITES.iter().any(|(_, known, _)| known == number);
        assert!(available.iter().all(listed), "{available:?}");
    }
}
