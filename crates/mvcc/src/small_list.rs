//! A list that stores a single item inline.
//!
//! Most requests produce exactly one event, pair or response, so this saves an allocation each. `smallvec` is larger,
//! and would take the core's outputs over their 128 bytes.

use std::fmt;
use std::ops::Deref;

/// A list that allocates only for two or more items.
#[derive(Clone)]
pub struct SmallList<T>(SmallListRepr<T>);

#[derive(Clone)]
enum SmallListRepr<T> {
    One(T),
    /// Any number of items, including none.
    Many(Vec<T>),
}

impl<T> SmallList<T> {
    /// Appends an item.
    pub fn push(&mut self, item: T) {
        match &mut self.0 {
            SmallListRepr::Many(items) if items.capacity() == 0 => {
                self.0 = SmallListRepr::One(item);
            }
            SmallListRepr::Many(items) => items.push(item),
            SmallListRepr::One(_) => {
                if let SmallListRepr::One(first) = std::mem::take(self).0 {
                    self.0 = SmallListRepr::Many(vec![first, item]);
                }
            }
        }
    }

    /// Converts the list into a `Vec`.
    pub fn into_vec(self) -> Vec<T> {
        match self.0 {
            SmallListRepr::One(item) => vec![item],
            SmallListRepr::Many(items) => items,
        }
    }
}

impl<T> Default for SmallList<T> {
    fn default() -> Self {
        Self(SmallListRepr::Many(Vec::new()))
    }
}

impl<T> Deref for SmallList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match &self.0 {
            SmallListRepr::One(item) => std::slice::from_ref(item),
            SmallListRepr::Many(items) => items,
        }
    }
}

impl<T> FromIterator<T> for SmallList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut items = items.into_iter();
        match (items.next(), items.next()) {
            (None, _) => Self::default(),
            (Some(one), None) => Self(SmallListRepr::One(one)),
            (Some(first), Some(second)) => {
                let rest = items;
                let mut all = Vec::with_capacity(rest.size_hint().0.saturating_add(2));
                all.extend([first, second]);
                all.extend(rest);
                Self(SmallListRepr::Many(all))
            }
        }
    }
}

impl<T> From<Vec<T>> for SmallList<T> {
    fn from(items: Vec<T>) -> Self {
        Self(SmallListRepr::Many(items))
    }
}

impl<'a, T> IntoIterator for &'a SmallList<T> {
    type Item = &'a T;
    type IntoIter = std::slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<T: PartialEq> PartialEq for SmallList<T> {
    fn eq(&self, other: &Self) -> bool {
        self[..] == other[..]
    }
}

impl<T: Eq> Eq for SmallList<T> {}

impl<T: fmt::Debug> fmt::Debug for SmallList<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self[..].fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::SmallList;

    #[test]
    fn small_list_preserves_order_at_every_length() {
        for count in 0..5 {
            let expected: Vec<i32> = (0..count).collect();
            let mut pushed = SmallList::default();
            expected.iter().for_each(|item| pushed.push(*item));
            let collected: SmallList<i32> = expected.iter().copied().collect();
            assert_eq!(&pushed[..], &expected[..]);
            assert_eq!(pushed, collected);
            assert_eq!(pushed.into_vec(), expected);
            assert_eq!(collected, SmallList::from(expected));
        }
    }
}
