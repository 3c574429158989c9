//! Our decoder of stored objects against Kubernetes' own libraries. `clients/apiserver/objects` has their side.

mod full_tier {
    use std::collections::BTreeSet;
    use std::process::Command;
    use std::time::Duration;

    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use kvorum_e2e::peers::third_party_file;
    use kvorum_e2e::process::run_to_completion;
    use kvorum_kubernetes::{Stored, decode_as_stored, write_yaml};
    use serde_json::{Value, json};

    const TIMEOUT: Duration = Duration::from_secs(120);

    /// The revision that the Go program gives its objects.
    const REVISION: i64 = 77;

    fn objects(words: &str, input: &str) -> Option<String> {
        let mut command = Command::new(third_party_file("client-apiserver", "objects")?);
        let output = run_to_completion(command.args(words.split(' ')), input, TIMEOUT);
        assert_eq!(output.code, Some(0), "{}", output.stderr);
        Some(output.stdout)
    }

    /// The path to the place where two documents part, with both values. A whole object would fill many screens.
    fn first_difference(ours: &Value, go: &Value) -> Option<String> {
        let below = |name: String, ours: Option<&Value>, go: Option<&Value>| match ours.zip(go) {
            Some((ours, go)) => first_difference(ours, go).map(|it| format!(".{name}{it}")),
            None => Some(format!(".{name}: {ours:?} instead of {go:?}")),
        };
        match (ours, go) {
            (Value::Object(ours), Value::Object(go)) => ours
                .keys()
                .chain(go.keys())
                .find_map(|it| below(it.clone(), ours.get(it), go.get(it))),
            (Value::Array(ours), Value::Array(go)) => (0..ours.len().max(go.len()))
                .find_map(|it| below(it.to_string(), ours.get(it), go.get(it))),
            _ => (ours != go).then(|| format!(": {ours} instead of {go}")),
        }
    }

    #[test]
    fn table_is_that_of_the_go_types() {
        let committed = include_str!("../../../kubernetes/src/generated/types.txt");
        let is_current = objects("table", "").is_none_or(|table| table == committed);
        assert!(is_current, "run `cargo xtask codegen`");
    }

    #[test]
    fn every_kind_decodes_to_the_json_of_go_and_its_yaml_reads_back() {
        let Some(samples) = objects("samples 6 1", "") else {
            return;
        };
        let (mut kinds, mut printed) = (BTreeSet::new(), String::new());
        let mut differences = Vec::new();
        for line in samples.lines() {
            let sample: Value = serde_json::from_str(line).expect("valid JSON");
            let expected = &sample["json"];
            let stored = BASE64_STANDARD.decode(sample["stored"].as_str().expect("a string"));
            let stored = stored.expect("base64");
            let Ok(Stored::Object(object)) = decode_as_stored(&stored, REVISION) else {
                panic!(
                    "{:?} instead of {expected}",
                    decode_as_stored(&stored, REVISION)
                );
            };
            let place = format!("{} in the format {:#x}: ", expected["kind"], stored[0]);
            differences
                .extend(first_difference(&json!(object.tree()), expected).map(|it| place + &it));
            kinds.insert(format!("{} {}", expected["apiVersion"], expected["kind"]));

            let mut yaml = String::new();
            write_yaml(&mut yaml, object.tree());
            printed += &json!({"YAML": yaml, "JSON": expected}).to_string();
        }
        assert!(differences.is_empty(), "{differences:#?}");
        assert!(kinds.len() > 300, "{kinds:?}");
        objects("check-yaml", &printed);
    }
}
