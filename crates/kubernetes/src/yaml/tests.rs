use saphyr_parser::{Event, Parser, ScalarStyle};

use super::write_yaml;
use crate::{Value, json};

fn to_yaml(value: &Value<'_>) -> String {
    let mut yaml = String::new();
    write_yaml(&mut yaml, value);
    yaml
}

#[test]
fn layout_is_that_of_kubectl() {
    let text = br#"{"b":[{"c":[[1,2.5],{}],"d":"x\n y\n"},"z\nz"],"a":{"e":[],"f":null,"g":"a: 'b'","h":1e20}}"#;
    let expected = "\
a:
  e: []
  f: null
  g: 'a: ''b'''
  h: 100000000000000000000.0
b:
- c:
  - - 1
    - 2.5
  - {}
  d: |
    x
     y
- |-
  z
  z
";
    assert_eq!(to_yaml(&json::decode(text, 0).expect("JSON")), expected);
}

#[test]
fn strings_that_look_like_other_types_are_quoted() {
    let quoted = "yes No ON y ~ null 010 08 0x1F 0o7 -0b1 1e3 1_000 1,000 .5 +1 1. .NaN 12:30 2027-01-02 \
                  2027-1-2T03:04:05Z = <<";
    for word in quoted.split(' ') {
        assert_eq!(to_yaml(&word.into()), format!("\"{word}\"\n"));
    }
    for word in "100m 64Mi 25% 10.0.0.1 . -v nginx:1.27 1e3a-4 2027-01-02-a nope é".split(' ') {
        assert_eq!(to_yaml(&word.into()), format!("{word}\n"));
    }
}

/// A reader of YAML 1.2 gets each random string back, as a name, a field and an item, and sees no raw escape.
#[test]
fn random_strings_are_read_back() {
    let pieces = Vec::from_iter(
        "a|1|.|-|---|?|:| |  |#|\n|\n\n|\t|\r|'|\"|\\|[|{|,|*|>|%|é|\x1b|\0|\u{85}|\u{2028}|\u{feff}|😀"
            .split('|'),
    );
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..5000 {
        let count = if round % 500 == 0 { 900 } else { round % 6 };
        let text = String::from_iter((0..count).map(|_| pieces[random.usize(..pieces.len())]));
        let inner = Value::map(vec![(text.as_str().into(), text.as_str().into())]);
        let list = Value::List(vec![inner, text.as_str().into()]);
        let yaml = to_yaml(&Value::map(vec![(text.as_str().into(), list)]));
        assert!(!yaml.contains(['\x1b', '\r', '\u{85}']), "{yaml:?}");
        let mut read = Vec::new();
        for event in Parser::new_from_str(&yaml) {
            let event = event.unwrap_or_else(|error| panic!("{error}: {yaml:?}"));
            if let (Event::Scalar(scalar, style, ..), _) = event {
                assert!(style != ScalarStyle::Plain || scalar.parse::<f64>().is_err());
                read.push(scalar.into_owned());
            }
        }
        assert_eq!(read, [text.as_str(); 4], "{yaml:?}");
    }
}
