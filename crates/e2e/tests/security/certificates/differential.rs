//! Compares the verifier with Go's, on chains from the generator in `clients/go/chains`.
//!
//! `KVORUM_E2E_CHAINS` sets the number of chains, and `KVORUM_E2E_SEED` the seed.

use std::collections::BTreeMap;
use std::env;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kvorum_e2e::peers::third_party_file;
use kvorum_net::x509::{Certificate, Chain, Purpose, Refusal, RefusalKind};
use rustls::pki_types::UnixTime;
use serde_json::Value;

/// Returns the common name of an accepted leaf, which becomes the user.
fn verify(case: &Value) -> Result<String, Refusal> {
    let list = |name: &str| -> Vec<Vec<u8>> {
        let decode = |item: &Value| BASE64.decode(item.as_str()?).ok();
        case[name]
            .as_array()
            .and_then(|it| it.iter().map(decode).collect())
            .expect("certificates")
    };
    let roots: Vec<_> = list("roots")
        .iter()
        .flat_map(|der| Certificate::parse(der))
        .collect();
    let presented = list("presented");
    let chain = Chain::parse(&presented[0], &presented[1..])?;
    let purpose = match case["host"].as_str().expect("a host") {
        "" => Purpose::Client,
        host => chain.leaf().check_host(host).map(|()| Purpose::Server)?,
    };
    let now = Duration::from_secs(case["now"].as_u64().expect("a time"));
    chain.verify(&roots, purpose, UnixTime::since_unix_epoch(now))?;
    Ok(chain.leaf().common_name().to_owned())
}

#[test]
fn generated_chains_get_the_verdicts_of_go() {
    let Some(generator) = third_party_file("client-go", "chains") else {
        return;
    };
    let seed = env::var("KVORUM_E2E_SEED").unwrap_or("1".to_owned());
    let count = env::var("KVORUM_E2E_CHAINS").unwrap_or("4000".to_owned());
    let generated = Command::new(generator)
        .args([&seed, &count])
        .output()
        .expect("the generator starts");
    assert!(
        generated.status.success(),
        "{}",
        String::from_utf8_lossy(&generated.stderr)
    );
    let (mut counts, mut differences) = (BTreeMap::<_, usize>::new(), Vec::new());
    for (index, line) in String::from_utf8_lossy(&generated.stdout)
        .lines()
        .enumerate()
    {
        let case: Value = serde_json::from_str(line).expect("JSON");
        let ours = verify(&case);
        let outcome = match (&ours, case["error"] == "", case["weak"] == true) {
            (Ok(name), true, false) if case["common_name"] == **name => "both accept",
            (Err(_), false, _) => "both reject",
            (Err(refusal), true, true) if refusal.kind == RefusalKind::WeakKey => "weak key",
            _ => {
                differences.push(format!("chain {index}: {ours:?}, but Go: {line}"));
                "different"
            }
        };
        *counts.entry(outcome).or_default() += 1;
    }
    println!("seed {seed}: {counts:?}");
    differences.truncate(30);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let third = count.parse::<usize>().expect("a number") / 3;
    assert!(
        counts["both accept"] > third && counts["both reject"] > third,
        "the generator is one-sided"
    );
}
