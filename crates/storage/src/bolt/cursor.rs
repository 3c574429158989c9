//! In-order traversal of a bbolt tree.

use std::ops::Range;

use super::error::{BoltReadError, PageDamage};
use super::page::{PageId, PageKind, ValidatedPage};
use super::reader::{BoltReader, ReadAt};

/// Maximum depth of a bbolt tree. A branch has at least two elements, so no valid tree is this deep.
const LEVELS_MAX: usize = 64;

/// A cursor over a bbolt tree.
///
/// # Invariants
///
/// - The pages on the path do not overlap in the file.
/// - A page's keys are at or above its key in the parent and below the parent's next key. Each page is
///   sorted, so all keys ascend.
#[derive(Debug)]
pub(super) struct TreeCursor<'r, S> {
    reader: &'r BoltReader<S>,
    /// The pages from the root to the cursor's current page. Empty once the traversal has ended.
    path: Vec<PathEntry>,
}

#[derive(Debug)]
struct PathEntry {
    id: PageId,
    page: ValidatedPage,
    /// Index of the element to visit next in this bbolt page.
    next: usize,
}

impl<'r, S: ReadAt> TreeCursor<'r, S> {
    /// Creates a cursor at the root page of a bbolt tree, which page `parent` points to.
    pub(super) fn new(
        reader: &'r BoltReader<S>,
        parent: PageId,
        root: PageId,
    ) -> Result<Self, BoltReadError> {
        let page = reader.read_page(parent, root, |_| false)?;
        // An empty leaf is the valid root of an empty tree, but a branch always has children.
        if page.kind() == PageKind::Branch && page.element_count() == 0 {
            return Err(reader.damaged_page_error(root, PageDamage::Count(0)));
        }
        Ok(Self::from_parsed_page(reader, root, page))
    }

    /// Starts at an already parsed page: page `id` itself, or an inline bucket in it.
    pub(super) fn from_parsed_page(
        reader: &'r BoltReader<S>,
        id: PageId,
        page: ValidatedPage,
    ) -> Self {
        let path = vec![PathEntry { id, page, next: 0 }];
        Self { reader, path }
    }

    pub(super) fn reader(&self) -> &'r BoltReader<S> {
        self.reader
    }

    /// File offset of the cursor's current page; 0 once the traversal has ended.
    fn page_offset(&self) -> u64 {
        self.path
            .last()
            .map_or(0, |step| self.reader.page_offset(step.id))
    }

    /// Returns the next leaf element as page ID, page and index. An error ends the traversal.
    pub(super) fn advance(
        &mut self,
    ) -> Result<Option<(PageId, &ValidatedPage, usize)>, BoltReadError> {
        while let Some(step) = self.path.last_mut() {
            let index = step.next;
            step.next += 1;
            if index >= step.page.element_count() {
                self.path.pop();
            } else if step.page.kind() == PageKind::Branch {
                if let Err(error) = self.descend(index) {
                    self.path.clear();
                    return Err(error);
                }
            } else {
                break;
            }
        }
        Ok(self
            .path
            .last()
            .map(|leaf| (leaf.id, &leaf.page, leaf.next - 1)))
    }

    /// Moves to child `index` of the current branch.
    fn descend(&mut self, index: usize) -> Result<(), BoltReadError> {
        let Some(parent) = self.path.last() else {
            return Ok(());
        };
        if self.path.len() == LEVELS_MAX {
            return Err(self.reader.damaged_page_error(parent.id, PageDamage::Depth));
        }
        let id = parent.page.child(index);
        let overlaps_ancestor = |run: &Range<u64>| {
            self.path
                .iter()
                .any(|step| self.overlaps_page_range(step, run))
        };
        let page = self.reader.read_page(parent.id, id, overlaps_ancestor)?;
        self.check_child_key_bounds(&page, parent.page.key(index))
            .map_err(|damage| self.reader.damaged_page_error(id, damage))?;
        self.path.push(PathEntry { id, page, next: 0 });
        Ok(())
    }

    fn overlaps_page_range(&self, step: &PathEntry, run: &Range<u64>) -> bool {
        let start = step.id.0;
        let end = start + step.page.byte_len() / u64::from(self.reader.page_bytes());
        start < run.end && run.start < end
    }

    /// Checks that a child page is not empty and that its keys are within its ancestors' bounds.
    fn check_child_key_bounds(
        &self,
        page: &ValidatedPage,
        lowest: &[u8],
    ) -> Result<(), PageDamage> {
        let Some(last) = page.element_count().checked_sub(1) else {
            return Err(PageDamage::Count(0));
        };
        // Each ancestor page has already advanced past this child, so its next key is the child's upper
        // bound.
        let upper_bound = self
            .path
            .iter()
            .rev()
            .find(|step| step.next < step.page.element_count())
            .map(|step| step.page.key(step.next));
        if page.key(0) < lowest {
            return Err(PageDamage::KeyOrder(0));
        }
        if upper_bound.is_some_and(|upper_bound| page.key(last) >= upper_bound) {
            return Err(PageDamage::KeyOrder(last));
        }
        Ok(())
    }
}

/// A key and its value.
pub type KeyValueRef<'a> = (&'a [u8], &'a [u8]);

/// The pairs of a bucket in key order. Not an `Iterator`, because items borrow from the current page.
#[derive(Debug)]
pub struct PairCursor<'r, S> {
    cursor: TreeCursor<'r, S>,
    is_inline: bool,
}

impl<'r, S: ReadAt> PairCursor<'r, S> {
    pub(super) fn new(cursor: TreeCursor<'r, S>, is_inline: bool) -> Self {
        Self { cursor, is_inline }
    }

    /// Returns the next pair, or `None` at the end.
    ///
    /// # Errors
    ///
    /// [`BoltReadError::Damaged`] or [`BoltReadError::Disk`]. The cursor must not be used afterwards.
    #[expect(
        clippy::should_implement_trait,
        reason = "fallible, and items borrow from the page"
    )]
    pub fn next(&mut self) -> Result<Option<KeyValueRef<'_>>, BoltReadError> {
        Ok(self.advance()?.then(|| self.current()))
    }

    /// Moves to the next pair. Returns false at the end.
    ///
    /// # Errors
    ///
    /// As for [`PairCursor::next`].
    pub fn advance(&mut self) -> Result<bool, BoltReadError> {
        let reader = self.cursor.reader();
        let Some((page, leaf, index)) = self.cursor.advance()? else {
            return Ok(false);
        };
        if leaf.is_bucket(index) {
            return Err(reader.damaged_page_error(page, PageDamage::NestedBucket(index)));
        }
        Ok(true)
    }

    /// The pair that [`PairCursor::advance`] has moved to.
    ///
    /// # Panics
    ///
    /// If there is none.
    #[must_use]
    pub fn current(&self) -> KeyValueRef<'_> {
        let leaf = self
            .cursor
            .path
            .last()
            .expect("the cursor must be at a pair");
        leaf.page.pair(leaf.next - 1)
    }

    /// File offset of the last returned value, so that a caller can read it again instead of keeping it. `None` in an
    /// inline bucket, which is smaller than a page.
    #[must_use]
    pub fn value_offset(&self) -> Option<u64> {
        let leaf = self.cursor.path.last().filter(|_| !self.is_inline)?;
        let in_page = leaf.page.value_offset(leaf.next.checked_sub(1)?);
        Some(self.page_offset() + in_page as u64)
    }

    /// File offset of the page that contains the last returned pair; 0 if there is none.
    #[must_use]
    pub fn page_offset(&self) -> u64 {
        self.cursor.page_offset()
    }
}
