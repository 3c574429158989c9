//! Tables with borders.

use unicode_width::UnicodeWidthStr as _;

/// The characters of a table's border.
struct Border {
    horizontal: &'static str,
    vertical: &'static str,
    /// The left end, crossing and right end of the top, middle and bottom rule.
    joints: [[&'static str; 3]; 3],
}

/// Renders a table with centered headers and right-aligned cells. Short rows omit their trailing cells.
pub fn render_table(header: &[&str], rows: &[Vec<String>]) -> String {
    let border = Border {
        horizontal: "─",
        vertical: "│",
        joints: [["┌", "┬", "┐"], ["├", "┼", "┤"], ["└", "┴", "┘"]],
    };
    render_with_border(&border, header, rows)
}

/// Like [`render_table`], with the border that etcd's tools had up to 3.5.
pub fn render_ascii_table(header: &[&str], rows: &[Vec<String>]) -> String {
    let border = Border {
        horizontal: "-",
        vertical: "|",
        joints: [["+"; 3]; 3],
    };
    render_with_border(&border, header, rows)
}

fn render_with_border(border: &Border, header: &[&str], rows: &[Vec<String>]) -> String {
    // Widths are in terminal columns: a Chinese character takes two, a combining accent none.
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let widest = cells.map(|cell| cell.width()).max().unwrap_or_default();
        widest.max(header[column].len()) + 2
    };
    let widths: Vec<usize> = (0..header.len()).map(width).collect();
    let [top, separator, bottom] = border.joints.map(|[left, cross, right]| {
        let bar = |&width: &usize| border.horizontal.repeat(width);
        let bars: Vec<String> = widths.iter().map(bar).collect();
        format!("{left}{}{right}\n", bars.join(cross))
    });
    let edge = border.vertical;
    let line = |cells: Vec<String>| format!("{edge}{}{edge}\n", cells.join(edge));
    let middle = |(name, &width): (&&str, &usize)| format!("{name:^width$}");
    let mut text = top + &line(header.iter().zip(&widths).map(middle).collect()) + &separator;
    for row in rows {
        let right = |(cell, &width): (&String, &usize)| {
            format!("{}{cell} ", " ".repeat(width - 1 - cell.width()))
        };
        text += &line(row.iter().zip(&widths).map(right).collect());
    }
    text + &bottom
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_columns_fit_their_widest_cell() {
        let rows = [vec!["1".to_owned(), "long cell".to_owned()]];
        let text = "┌──────┬───────────┐\n\
                    │ HEAD │     B     │\n\
                    ├──────┼───────────┤\n\
                    │    1 │ long cell │\n\
                    └──────┴───────────┘\n";
        assert_eq!(render_table(&["HEAD", "B"], &rows), text);
    }

    #[test]
    fn table_cells_are_measured_in_terminal_columns() {
        let rows = ["北京节点", "e\u{301}", "🚀"].map(|cell| vec![cell.to_owned()]);
        let text = "+----------+\n\
                    |   NAME   |\n\
                    +----------+\n\
                    | 北京节点 |\n\
                    |        e\u{301} |\n\
                    |       🚀 |\n\
                    +----------+\n";
        assert_eq!(render_ascii_table(&["NAME"], &rows), text);
    }
}
