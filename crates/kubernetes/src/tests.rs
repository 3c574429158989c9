//! Tests of decoding, comparing and cleaning objects. The end-to-end tests compare every kind with Go.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value as Json, json};

use crate::{
    DecodeError, Event, NESTING_MAX, Object, Secrets, Stored, compare, decode, manager_of,
    what_happened, write_yaml,
};

/// Stored objects with the JSON that Go makes of them at revision 77, from `objects samples` of the end-to-end clients.
fn samples() -> impl Iterator<Item = (Vec<u8>, Json)> {
    include_str!("../testdata/samples.jsonl")
        .lines()
        .map(|line| {
            let sample: Json = serde_json::from_str(line).expect("valid JSON");
            let stored = BASE64_STANDARD.decode(sample["stored"].as_str().expect("a string"));
            (stored.expect("base64"), sample["json"].clone())
        })
}

#[track_caller]
fn object(value: &[u8]) -> Object<'_> {
    match decode(value, 77) {
        Ok(Stored::Object(object)) => object,
        other => panic!("not an object: {other:?}"),
    }
}

fn to_json(object: &Object<'_>) -> Json {
    serde_json::to_value(object.tree()).expect("a tree is JSON")
}

/// Decodes the fields of an object of the core group, or of `GROUP/VERSION/KIND`.
fn parse(kind: &str, mut fields: Json) -> Object<'static> {
    let (version, kind) = kind.rsplit_once('/').unwrap_or(("v1", kind));
    (fields["apiVersion"], fields["kind"]) = (version.into(), kind.into());
    object(fields.to_string().leak().as_bytes())
}

/// Encodes a protobuf field with a length.
fn field(number: usize, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for mut rest in [number << 3 | 2, content.len()] {
        while rest >= 0x80 {
            bytes.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        bytes.push(rest as u8);
    }
    [&bytes, content].concat()
}

fn envelope(api_version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    let names = [field(1, api_version.as_bytes()), field(2, kind.as_bytes())];
    [
        b"k8s\0".into(),
        field(1, &names.concat()),
        field(2, &fields.concat()),
    ]
    .concat()
}

#[test]
fn all_three_formats_decode_to_the_json_of_go() {
    let mut formats = Vec::new();
    for (stored, expected) in samples() {
        let Ok(Stored::Object(object)) = crate::decode_as_stored(&stored, 77) else {
            panic!("not an object: {expected}");
        };
        assert_eq!(to_json(&object), expected);
        formats.push(stored[0]);
    }
    assert!(b"{k\xd9".iter().all(|first| formats.contains(first)));
}

#[test]
fn outline_has_the_type_and_metadata_of_the_object() {
    let mut shortened = 0;
    for (value, _) in samples() {
        let decoded = [
            crate::decode_outline(&value),
            crate::decode_as_stored(&value, 0),
        ];
        let [Ok(Stored::Object(outline)), Ok(Stored::Object(whole))] = decoded else {
            panic!("each sample is an object");
        };
        shortened += usize::from(outline != whole);
        let [outline, whole] = [outline, whole].map(|mut it| {
            it.0.remove(&["metadata"], &["managedFields"]);
            ["apiVersion", "kind", "metadata"].map(|name| it.0.take(name))
        });
        assert_eq!(outline, whole);
    }
    assert!(shortened > 0);
}

#[test]
fn unknown_kinds_and_fields_are_shown_by_number() {
    let metadata = field(1, &[field(1, b"web"), field(99, b"new")].concat());
    let spec = field(
        2,
        &[
            field(1, b"a.example"),
            vec![0x18, 5, 0x18, 6],
            field(4, b"\xff"),
        ]
        .concat(),
    );
    let route = envelope("route.openshift.io/v1", "Route", &[metadata, spec]);
    assert_eq!(
        to_json(&object(&route)),
        json!({
            "apiVersion": "route.openshift.io/v1", "kind": "Route",
            "metadata": {"name": "web", "resourceVersion": "77", "unknownField99": "new"},
            "unknownField2": {"unknownField1": "a.example", "unknownField3": [5, 6], "unknownField4": "/w=="},
        })
    );
    // A volume embeds its source, and both have an unknown field with the same number.
    let volume = [field(2, &field(90, b"inner")), field(90, b"outer")].concat();
    let pod = envelope("v1", "Pod", &[field(2, &field(1, &volume))]);
    let volumes = json!([{"unknownField2.90": "inner", "unknownField90": "outer"}]);
    assert_eq!(to_json(&object(&pod))["spec"]["volumes"], volumes);
}

#[test]
fn encrypted_damaged_and_other_values_are_told_apart() {
    let cases: [(&[u8], &str); 12] = [
        (
            b"k8s:enc:aescbc:v1:key1:\xff:",
            "encrypted by aescbc with the key key1",
        ),
        (
            b"k8s:enc:kms:v2:vault:",
            "encrypted by kms with the key vault",
        ),
        (b"k8s:enc:aescbc:v1", "damaged encrypted value"),
        (b"k8s\0\n\x7f", "damaged protobuf"),
        (b"k8s\0\n\t\n\x02v1\x12\x03Pod", "damaged protobuf"),
        (br#"{"kind":"A","apiVersion":"v1","meta"#, "damaged JSON"),
        (b"\xd9\xd9\xf7\xa2\x4aapiVersion", "damaged CBOR"),
        (
            br#"{"apiVersion":"a.io/v1","kind":"A","metadata":{"name":"n"}}"#,
            "A n",
        ),
        (br#"{"kind":"cat","metadata":{"name":"w"}}"#, "other"),
        (b"{broken", "other"),
        (b"\xd9\xd9\xf7\x01", "other"),
        (b"", "other"),
    ];
    for (value, expected) in cases {
        let found = match decode(value, 1) {
            Ok(Stored::Object(object)) => object.to_string(),
            Ok(Stored::Encrypted(encryption)) => encryption.to_string(),
            Ok(Stored::Other) => "other".to_owned(),
            Err(error) => error.to_string(),
        };
        assert!(found.starts_with(expected), "{found} for {expected}");
    }
}

#[test]
fn nesting_is_limited_in_every_format() {
    let json = |levels: usize| {
        let (open, close) = ("[".repeat(levels - 1), "]".repeat(levels - 1));
        format!(r#"{{"apiVersion":"v1","kind":"A","a":{open}{close}}}"#).into_bytes()
    };
    let cbor = |levels: usize| {
        let start = b"\xd9\xd9\xf7\xa3\x4aapiVersion\x41v\x44kind\x41A\x41a";
        [&start[..], &vec![0x81; levels - 1], b"\0"].concat()
    };
    // The field `not` of a schema holds a schema. It is below the spec, a list of versions, a version and its validation.
    let protobuf = |levels: usize| {
        let schema = (6..levels).fold(Vec::new(), |inner, _| field(28, &inner));
        let spec = field(2, &field(7, &field(4, &field(1, &schema))));
        envelope(
            "apiextensions.k8s.io/v1",
            "CustomResourceDefinition",
            &[spec],
        )
    };
    for nested in [json, cbor, protobuf] {
        write_yaml(&mut String::new(), object(&nested(NESTING_MAX)).tree());
        assert_eq!(
            decode(&nested(NESTING_MAX + 1), 1),
            Err(DecodeError::TooDeep)
        );
        assert_eq!(decode(&nested(5000), 1), Err(DecodeError::TooDeep));
    }
    // An unknown field has no type that could be violated, so its deepest part stays bytes.
    let unknown = (0..5000).fold(Vec::new(), |inner, _| field(2, &inner));
    object(&envelope("a.io/v1", "A", &[unknown]));
}

#[test]
fn damaged_samples_never_panic() {
    let (mut random, mut errors) = (fastrand::Rng::with_seed(1), 0);
    for (stored, _) in samples() {
        for _ in 0..40 {
            let mut damaged = stored.clone();
            damaged[random.usize(..stored.len())] = random.u8(..);
            damaged.truncate(random.usize(..4 * stored.len()));
            match decode(&damaged, 77) {
                Ok(Stored::Object(damaged)) => {
                    write_yaml(&mut String::new(), damaged.tree());
                    compare(&object(&stored), &damaged, Secrets::Hidden);
                }
                Ok(_) => {}
                Err(_) => errors += 1,
            }
        }
    }
    assert!(errors > 100, "{errors}");
}

fn differences(kind: &str, old: Json, new: Json, secrets: Secrets) -> Vec<String> {
    let (old, new) = (parse(kind, old), parse(kind, new));
    let side = |value: Option<_>| value.map_or("-".to_owned(), ToString::to_string);
    let changes = compare(&old, &new, secrets).into_iter();
    Vec::from_iter(changes.map(|it| format!("{} {} {}", it.path, side(it.old), side(it.new))))
}

#[test]
fn fields_are_compared_without_bookkeeping() {
    let containers = |list: Json| json!({"spec": {"containers": list}});
    let (a, b) = (json!({"name": "a", "image": "1"}), json!({"name": "b"}));
    let last_applied = json!({"kubectl.kubernetes.io/last-applied-configuration": "{}"});
    for (old, new, expected) in [
        (
            containers(json!([a])),
            containers(json!([b, {"name": "a", "image": "2"}])),
            &[
                r#"spec.containers[b] - {"name":"b"}"#,
                r#"spec.containers[a].image "1" "2""#,
            ][..],
        ),
        (
            containers(json!([b, {"name": "c"}])),
            containers(json!([{"name": "c"}, b])),
            &[
                r#"spec.containers[0].name "b" "c""#,
                r#"spec.containers[1].name "c" "b""#,
            ],
        ),
        (
            json!({"args": ["x", "y"]}),
            json!({"args": ["y"]}),
            &[r#"args ["x","y"] ["y"]"#],
        ),
        (
            json!({"metadata": {"generation": 1}}),
            json!({"metadata": {"labels": {"a.io/b": "c"}, "annotations": last_applied, "managedFields": [{}]}}),
            &[r#"metadata.labels."a.io/b" - "c""#],
        ),
    ] {
        assert_eq!(differences("Pod", old, new, Secrets::Hidden), expected);
    }
}

#[test]
fn values_of_secrets_are_hidden_unless_asked_for() {
    let secret = |text: &str| {
        let metadata = json!({"annotations": {"copy": text}, "labels": {"length": text.len()}});
        json!({"metadata": metadata, "data": {"key": text}, "unknownField9": [text]})
    };
    let changes = |secrets| differences("Secret", secret("old"), secret("newer"), secrets);
    assert_eq!(
        changes(Secrets::Hidden),
        [
            "data.key null null",
            "metadata.annotations.copy null null",
            "metadata.labels.length 3 5",
            "unknownField9 null null"
        ]
    );
    assert_eq!(changes(Secrets::Shown)[0], r#"data.key "old" "newer""#);
    let mut hidden = parse("Secret", secret("old"));
    hidden.hide_secret_values("?");
    let text = hidden.tree().to_string();
    assert!(
        !text.contains("old") && text.contains(r#""key":"?""#) && text.contains(r#""length":3"#)
    );
}

#[test]
fn write_is_explained_and_its_manager_named_only_if_proven() {
    let version = |replicas: u32, scaled_at: &str, deleted_at: Json| {
        let managed = json!([
            {"manager": "helm", "time": "1", "fieldsV1": {"f:spec": {"f:paused": {}}}},
            {"manager": "scaler", "time": scaled_at, "fieldsV1": {"f:spec": {"f:replicas": {}}}},
        ]);
        let metadata = json!({"managedFields": managed, "deletionTimestamp": deleted_at});
        parse(
            "A",
            json!({"metadata": metadata, "spec": {"replicas": replicas}}),
        )
    };
    let old = version(1, "1", Json::Null);
    let (later, at_once) = (version(2, "2", Json::Null), version(2, "1", Json::Null));
    let terminating = version(1, "1", "3".into());
    assert_eq!(manager_of(Some(&old), &later), Some("scaler"));
    assert_eq!(manager_of(Some(&old), &at_once), Some("scaler"));
    assert_eq!(manager_of(Some(&old), &terminating), None);
    assert_eq!(manager_of(None, &old), None);
    let event = |old, new| what_happened(old, new, Secrets::Hidden);
    assert_eq!(event(None, Some(&old)), Event::Created);
    assert_eq!(
        event(Some(&old), Some(&terminating)),
        Event::DeletionRequested
    );
    assert_eq!(
        event(Some(&terminating), Some(&terminating)),
        Event::Changed(Vec::new())
    );
    assert_eq!(event(Some(&terminating), None), Event::Deleted);
}

#[test]
fn only_what_a_client_has_chosen_survives_for_create() {
    let cleaned = |kind, fields| {
        let mut object = parse(kind, fields);
        object.remove_server_fields();
        let mut json = to_json(&object);
        assert_eq!(
            (json["metadata"].take(), json["status"].take()),
            (json!({}), Json::Null)
        );
        json["spec"].take()
    };
    let service = |address: &str, owned: Json| {
        let metadata =
            json!({"uid": "1", "ownerReferences": [{}], "managedFields": [{"fieldsV1": owned}]});
        let spec =
            json!({"clusterIP": address, "ports": [{"nodePort": 30000}], "unknownField7": ""});
        cleaned(
            "Service",
            json!({"metadata": metadata, "spec": spec, "status": {}}),
        )
    };
    assert_eq!(service("10.0.0.9", json!({})), json!({"ports": [{}]}));
    assert_eq!(
        service("None", json!({})),
        json!({"clusterIP": "None", "ports": [{}]})
    );
    assert_eq!(
        service("10.0.0.9", json!({"f:clusterIP": {}, "f:nodePort": {}})),
        json!({"clusterIP": "10.0.0.9", "ports": [{"nodePort": 30000}]})
    );
    let job = |is_manual| {
        let spec = json!({"manualSelector": is_manual, "selector": {}});
        cleaned("batch/v1/Job", json!({"metadata": {}, "spec": spec}))["selector"].is_object()
    };
    assert_eq!((job(false), job(true)), (false, true));
    let owned = json!({"metadata": {"ownerReferences": [{"controller": true}]}});
    assert!(parse("Pod", owned.clone()).is_generated());
    assert!(!parse("Secret", owned).is_generated() && !parse("Pod", json!({})).is_generated());
}

#[test]
fn conditions_that_change_places_are_still_compared_by_type() {
    let with = |conditions: [(&str, &str); 2]| {
        let conditions = conditions.map(|(name, status)| json!({"type": name, "status": status}));
        parse("Pod", json!({"status": {"conditions": conditions}}))
    };
    let (old, new) = (
        with([("A", "True"), ("B", "True")]),
        with([("B", "False"), ("A", "True")]),
    );
    let paths = compare(&old, &new, Secrets::Shown)
        .into_iter()
        .map(|it| it.path);
    assert_eq!(Vec::from_iter(paths), ["status.conditions[B].status"]);
}

#[test]
fn definition_appears_in_the_version_that_kubectl_takes() {
    let stored = json!({
        "version": "v1", "versions": [{"name": "v1"}], "preserveUnknownFields": false, "validation": {"a": 1},
        "additionalPrinterColumns": [{"JSONPath": ".a"}], "conversion": {"webhookClientConfig": {"url": "u"}},
    });
    let served = json!({
        "versions": [{"name": "v1", "schema": {"a": 1}, "additionalPrinterColumns": [{"jsonPath": ".a"}]}],
        "conversion": {"webhook": {"clientConfig": {"url": "u"}}},
    });
    let definition = to_json(&parse(
        "apiextensions.k8s.io/v1beta1/CustomResourceDefinition",
        json!({"spec": stored}),
    ));
    assert_eq!(
        (&definition["apiVersion"], &definition["spec"]),
        (&json!("apiextensions.k8s.io/v1"), &served)
    );
}
