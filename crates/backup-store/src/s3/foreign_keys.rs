//! Hides the keys that the S3 client cannot represent.
//!
//! S3 allows any key, such as `a//b` or `a/../b`. The client refuses a whole page of a listing for one of them, and has
//! no option against that. None of them is ours, so they are removed from the response before the client reads it.

use object_store::path::Path;

/// No XML parser is used, because a key with a control character makes the page invalid XML.
pub(super) fn filter_page(page: &str) -> String {
    let page = filter_entries(page, ["<Contents>", "<Key>", "</Key>", "</Contents>"]);
    let tags = [
        "<CommonPrefixes>",
        "<Prefix>",
        "/</Prefix>",
        "</CommonPrefixes>",
    ];
    filter_entries(&page, tags)
}

fn filter_entries(page: &str, [open, before_key, after_key, close]: [&str; 4]) -> String {
    let without_foreign_entry = |part| {
        let (before, entry) = str::split_once(part, open)?;
        let (key, _) = entry.split_once(before_key)?.1.split_once(after_key)?;
        (!is_representable(key)).then_some(before)
    };
    page.split_inclusive(close)
        .map(|part| without_foreign_entry(part).unwrap_or(part))
        .collect()
}

/// Whether the client reads this escaped key, and unchanged.
fn is_representable(key: &str) -> bool {
    let character = |reference: &str| {
        let (number, _) = reference.split_once(';')?;
        let (digits, radix) = number.strip_prefix('x').map_or((number, 10), |it| (it, 16));
        char::from_u32(u32::from_str_radix(digits, radix).ok()?)
    };
    let mut characters = key.split("&#").skip(1).map(character);
    characters.all(|it| it.is_some_and(|it| !it.is_ascii_control()))
        && Path::parse(key.trim_end()).is_ok_and(|path| path.as_ref() == key)
}

#[cfg(test)]
mod tests {
    use super::filter_page;

    /// One such key made every export fail, while the backup's age stayed low.
    #[test]
    fn only_unrepresentable_keys_are_removed_from_a_page() {
        let page = |keys: &[&str]| {
            let entry = |key| {
                format!(
                    "<Contents><Key>{key}</Key><Size>1</Size></Contents>\
                     <CommonPrefixes><Prefix>{key}/</Prefix></CommonPrefixes>"
                )
            };
            let entries = Vec::from_iter(keys.iter().map(entry)).concat();
            format!("<R><Prefix>a/</Prefix>{entries}<Next>a//b</Next></R>")
        };
        let good = ["a b/c", "Bob&#39;s &amp;#1; &#xFC;/..c"];
        for odd in "a//b,a/,/a,a/./b,a/..,a/. ,a\tb,a&#x1;,a&#10;b,a&#xD800;".split(',') {
            let listed = page(&[odd, good[0], odd, good[1], odd]);
            assert_eq!(filter_page(&listed), page(&good), "{odd}");
        }
    }
}
