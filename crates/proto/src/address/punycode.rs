//! Punycode encoding of internationalised domain labels.
//!
//! Source: RFC 3492, sections 5 (the parameters), 6.1 and 6.3; RFC 5890 (`xn--`).

const BASE: u32 = 36;
const THRESHOLD_MIN: u32 = 1;
const THRESHOLD_MAX: u32 = 26;
const SKEW: u32 = 38;
const DAMP: u32 = 700;
const INITIAL_BIAS: u32 = 72;
const INITIAL_CODE: u32 = 128;

/// Converts one label of a host name to ASCII. Non-ASCII labels are lower-cased and Punycode-encoded. Returns
/// `None` on overflow.
pub(super) fn label_to_ascii(label: &str) -> Option<String> {
    if label.is_ascii() {
        return Some(label.to_owned());
    }
    let letters: Vec<char> = label.to_lowercase().chars().collect();
    Some(format!("xn--{}", encode(&letters)?))
}

fn encode(letters: &[char]) -> Option<String> {
    let mut text: String = letters.iter().filter(|letter| letter.is_ascii()).collect();
    let plain = u32::try_from(text.len()).ok()?;
    let length = u32::try_from(letters.len()).ok()?;
    if plain > 0 {
        text.push('-');
    }
    let (mut code, mut delta, mut bias) = (INITIAL_CODE, 0_u32, INITIAL_BIAS);
    let mut done = plain;
    while done < length {
        // Code points are handled in ascending order. Each delta encodes both the increase and the position.
        let codes = letters.iter().map(|letter| u32::from(*letter));
        let next = codes.clone().filter(|other| *other >= code).min()?;
        delta = delta.checked_add((next - code).checked_mul(done + 1)?)?;
        code = next;
        for other in codes {
            if other < code {
                delta = delta.checked_add(1)?;
            }
            if other == code {
                push_variable_length_integer(&mut text, delta, bias);
                bias = adapt_bias(delta, done + 1, done == plain);
                delta = 0;
                done += 1;
            }
        }
        delta = delta.checked_add(1)?;
        code += 1;
    }
    Some(text)
}

/// Appends a generalized variable-length integer (RFC 3492, section 3.3).
fn push_variable_length_integer(text: &mut String, mut number: u32, bias: u32) {
    let digit = |value: u32| char::from_digit(value, BASE).unwrap_or_default();
    // Punycode puts letters before digits.
    let digit = |value: u32| match value {
        0..26 => digit(value + 10),
        _ => digit(value - 26),
    };
    let mut place = BASE;
    loop {
        let threshold = place
            .saturating_sub(bias)
            .clamp(THRESHOLD_MIN, THRESHOLD_MAX);
        if number < threshold {
            text.push(digit(number));
            return;
        }
        let rest = number - threshold;
        text.push(digit(threshold + rest % (BASE - threshold)));
        number = rest / (BASE - threshold);
        place += BASE;
    }
}

fn adapt_bias(delta: u32, letters: u32, is_first: bool) -> u32 {
    let mut delta = if is_first { delta / DAMP } else { delta / 2 };
    delta += delta / letters;
    let mut steps = 0;
    while delta > ((BASE - THRESHOLD_MIN) * THRESHOLD_MAX) / 2 {
        delta /= BASE - THRESHOLD_MIN;
        steps += BASE;
    }
    steps + (BASE - THRESHOLD_MIN + 1) * delta / (delta + SKEW)
}

#[cfg(test)]
mod tests {
    use super::label_to_ascii;

    /// The expected texts are those of Go's `golang.org/x/net/idna`.
    #[test]
    fn punycode_encoding_matches_go_idna() {
        for (text, expected) in [
            ("plain", "plain"),
            ("Bücher", "xn--bcher-kva"),
            ("münchen", "xn--mnchen-3ya"),
            ("例え", "xn--r8jz45g"),
            ("пример", "xn--e1afmkfd"),
            ("παράδειγμα", "xn--hxajbheg2az3al"),
            ("ü-1", "xn---1-wka"),
            ("bücher-2", "xn--bcher-2-n2a"),
            ("ÄÖ", "xn--4ca0b"),
        ] {
            assert_eq!(label_to_ascii(text).as_deref(), Some(expected), "{text}");
        }
    }
}
