//! Node paths. They are bytes because clients may send invalid UTF-8.

/// The directory that clients see as `/`. It always exists and is not stored.
pub const KEYS: &[u8] = b"/1";

/// The v2 directory that holds the users.
pub const USERS: &str = "/2/users";

/// Resolves `.`, `..` and repeated slashes. The result has no trailing slash, so `/` becomes empty.
pub fn clean(path: &[u8]) -> Vec<u8> {
    let mut cleaned = Vec::with_capacity(path.len());
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => cleaned.truncate(split(&cleaned).0.len()),
            _ => {
                cleaned.push(b'/');
                cleaned.extend_from_slice(name);
            }
        }
    }
    cleaned
}

/// Returns the parent directory and the name.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (&[], path),
    }
}

/// Joins a directory and a name.
pub fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    [directory, b"/", name].concat()
}

/// Returns the directories above `path`, topmost first.
pub fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (1..path.len())
        .filter(move |end| path[*end] == b'/')
        .map(move |end| &path[..end])
}

/// Whether `path` is a descendant of `directory`.
pub fn is_below(path: &[u8], directory: &[u8]) -> bool {
    path.strip_prefix(directory)
        .is_some_and(|rest| rest.starts_with(b"/"))
}

/// Returns the path as clients see it.
pub fn to_client_path(path: &[u8]) -> &[u8] {
    path.strip_prefix(KEYS).unwrap_or(path)
}
