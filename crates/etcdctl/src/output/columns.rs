//! Plain columns, and numbers and names as people read them.

use kvorum_cli::go;
use unicode_width::UnicodeWidthStr as _;

/// Lays out rows with two spaces between columns. The first `numbers` columns are aligned to the right.
pub(crate) fn render_columns(rows: &[Vec<String>], numbers: usize) -> String {
    let widths = column_widths(rows);
    let mut text = String::new();
    for row in rows {
        for (column, cell) in row.iter().enumerate() {
            let padding = " ".repeat(widths[column] - cell.width());
            text += &match column < numbers {
                true => format!("{padding}{cell}  "),
                false => format!("{cell}{padding}  "),
            };
        }
        text.truncate(text.trim_end_matches(' ').len());
        text.push('\n');
    }
    text
}

pub(super) fn column_widths(rows: &[Vec<String>]) -> Vec<usize> {
    let width = |column: usize| rows.iter().fold(0, |max, row| row[column].width().max(max));
    (0..rows.first().map_or(0, Vec::len)).map(width).collect()
}

/// Quotes text if it has bytes that a terminal would interpret or hide.
pub(crate) fn escape(bytes: &[u8]) -> String {
    let mut unusual = bytes.split(|byte| matches!(byte, b'\t' | b' '..=b'~'));
    match unusual.all(|part| part.is_empty() || !go::quote(part).contains('\\')) {
        true => String::from_utf8_lossy(bytes).into_owned(),
        false => go::quote(bytes),
    }
}

/// Quotes only a name that would control the terminal, because scripts expect all others as etcd prints them.
pub(super) fn escape_name(name: &str) -> String {
    let is_harmless = |it: char| !it.is_control() && !go::is_deceptive(it);
    match name.chars().all(is_harmless) {
        true => name.to_owned(),
        false => go::quote(name.as_bytes()),
    }
}

/// As in `912,400`.
pub(crate) fn format_count(count: u64) -> String {
    match count {
        ..1000 => count.to_string(),
        _ => format!("{},{:03}", format_count(count / 1000), count % 1000),
    }
}

/// As in `512 B`, `2.9 MiB` and `204 MiB`.
pub(crate) fn format_bytes(bytes: u64) -> String {
    let power = (bytes.max(1).ilog2() / 10) as usize;
    let number = bytes as f64 / (1_u64 << (10 * power)) as f64;
    let decimals = usize::from(power > 0 && number < 9.95);
    let unit = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power];
    format!("{number:.decimals$} {unit}")
}
