//! Chooses how to write a string, so that readers of YAML 1.1 and 1.2 all get the same string back.

/// The words that some reader takes for a boolean, null or number, or for a special name, in any case.
const SPECIAL_WORDS: [&str; 16] = [
    "y", "n", "yes", "no", "on", "off", "true", "false", "null", "~", "=", "<<", ".inf", "+.inf",
    "-.inf", ".nan",
];

#[derive(Clone, Copy)]
pub(super) enum Style {
    Plain,
    SingleQuoted,
    DoubleQuoted,
    /// A block of lines.
    Literal,
}

pub(super) fn style_of(text: &str) -> Style {
    // A loop without branches takes many bytes at a time.
    let classify = |(is_simple, has_space), byte| {
        (
            is_simple & matches!(byte, b' '..=b'~'),
            has_space | (byte == b' '),
        )
    };
    let (is_simple, has_space) = text.bytes().fold((true, false), classify);
    if !is_simple && text.contains(|it| it != '\n' && !is_printable(it)) {
        Style::DoubleQuoted
    } else if !is_simple && text.contains('\n') {
        // A block cannot show spaces at the end of a line, or that it has nothing but line breaks.
        let hides_space = text.contains(" \n") || text.ends_with(' ');
        match hides_space || text.trim_matches('\n').is_empty() {
            true => Style::DoubleQuoted,
            false => Style::Literal,
        }
    } else if is_other_type(text) {
        Style::DoubleQuoted
    } else if has_syntax(text.as_bytes(), has_space) {
        Style::SingleQuoted
    } else {
        Style::Plain
    }
}

/// Whether YAML allows the character as it is, and a terminal shows it without acting on it.
pub(super) fn is_printable(character: char) -> bool {
    matches!(character, ' '..='~')
        || !character.is_control()
            && !kvorum_go::is_deceptive(character)
            && !matches!(character, '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

fn is_other_type(text: &str) -> bool {
    match text.as_bytes().first() {
        None => true,
        _ if text.len() <= 5 && SPECIAL_WORDS.iter().any(|it| it.eq_ignore_ascii_case(text)) => {
            true
        }
        Some(b'0'..=b'9' | b'+' | b'-' | b'.') => is_number(text) || is_date(text),
        Some(_) => false,
    }
}

/// Errs towards numbers, but leaves quantities such as `100m` and addresses such as `10.0.0.1` alone.
fn is_number(text: &str) -> bool {
    let has_only = |text: &str, others: &str| {
        text.bytes()
            .all(|it| it.is_ascii_digit() || others.bytes().any(|other| other == it))
    };
    // Times and most names end here, before anything is copied.
    if !text.bytes().all(|it| {
        it.is_ascii_hexdigit()
            || matches!(
                it,
                b'x' | b'X' | b'o' | b'O' | b'_' | b','..=b'.' | b':' | b'+'
            )
    }) {
        return false;
    }
    // Digits may be grouped, and `12:30` is a number in base 60.
    if text.contains(['_', ',', ':']) && has_only(text, "_,:.+-") {
        return true;
    }
    // Go's reader drops all underscores before it looks at a number.
    let bare = text.replace('_', "").to_ascii_lowercase();
    match bare.trim_start_matches(['+', '-']).split_at_checked(2) {
        Some(("0x" | "0o" | "0b", digits)) => has_only(digits, "abcdef+-"),
        _ => has_only(&bare, "e.+-") && bare.parse::<f64>().is_ok(),
    }
}

/// Whether the text begins with `YEAR-MONTH-DAY`, and ends there or goes on as with a time.
fn is_date(text: &str) -> bool {
    if text.as_bytes().get(4) != Some(&b'-') {
        return false;
    }
    let date = text.split(['T', 't', ' ']).next().unwrap_or_default();
    let is_digits = |part: &str| part.bytes().all(|it| it.is_ascii_digit());
    let mut lengths = date.split('-').map(|it| is_digits(it).then_some(it.len()));
    let lengths = [(); 4].map(|()| lengths.next());
    matches!(
        lengths,
        [Some(Some(4)), Some(Some(1 | 2)), Some(Some(1 | 2)), None]
    )
}

/// Whether a reader would take a part of a line for structure, a comment or space around the string.
fn has_syntax(text: &[u8], has_space: bool) -> bool {
    match text {
        [b'-' | b'?' | b':'] | [b'-' | b'?' | b':', b' ', ..] | [.., b' ' | b':'] => true,
        [b'-', b'-', b'-', ..] | [b'.', b'.', b'.', ..] => true,
        [first, ..] if !first.is_ascii_alphanumeric() && b" #,[]{}&*!|>'\"%@`".contains(first) => {
            true
        }
        _ => has_space && text.windows(2).any(|pair| matches!(pair, b": " | b" #")),
    }
}
