//! The open streams of a connection, by ID.
//!
//! IDs only increase, so a sorted deque with binary search is enough. A closed stream leaves an empty slot.
//! Empty slots are dropped at either end, or all at once when they outnumber the open streams. So opening and
//! closing are cheap and do not allocate in the steady state.
//!
//! # Invariants
//!
//! - IDs are ascending.
//! - The first and last slots are occupied.
//! - `open` is the number of occupied slots.

use std::collections::VecDeque;

use super::stream::Http2Stream;

/// The stream table always tolerates this many empty slots, and keeps a capacity of up to four times as many.
const STREAMS_KEPT: usize = 32;

#[derive(Debug)]
pub(crate) struct StreamTable<C> {
    slots: VecDeque<(u32, Option<Http2Stream<C>>)>,
    open: usize,
}

impl<C> StreamTable<C> {
    /// Adds a stream, whose ID must be higher than all others in the table.
    ///
    /// # Panics
    /// If `number` is not greater than the IDs of all open streams.
    pub(super) fn insert(&mut self, number: u32, stream: Http2Stream<C>) {
        let last = self.slots.back().map(|(last, _)| *last);
        assert!(
            last.is_none_or(|last| last < number),
            "HTTP/2 stream IDs must increase: {number} after {last:?}"
        );
        self.slots.push_back((number, Some(stream)));
        self.open += 1;
    }

    pub(super) fn get(&self, number: u32) -> Option<&Http2Stream<C>> {
        self.slots.get(self.slot_index(number)?)?.1.as_ref()
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut Http2Stream<C>> {
        let index = self.slot_index(number)?;
        self.slots.get_mut(index)?.1.as_mut()
    }

    pub(super) fn remove(&mut self, number: u32) -> Option<Http2Stream<C>> {
        let index = self.slot_index(number)?;
        let stream = self.slots.get_mut(index)?.1.take()?;
        self.open -= 1;
        self.drop_empty_slots();
        Some(stream)
    }

    pub(super) fn len(&self) -> usize {
        self.open
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open == 0
    }

    /// Iterates over the open streams in ID order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &Http2Stream<C>)> {
        self.slots
            .iter()
            .filter_map(|(number, stream)| Some((*number, stream.as_ref()?)))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut Http2Stream<C>)> {
        self.slots
            .iter_mut()
            .filter_map(|(number, stream)| Some((*number, stream.as_mut()?)))
    }

    pub(super) fn into_streams(self) -> impl Iterator<Item = Http2Stream<C>> {
        self.slots.into_iter().filter_map(|(_, stream)| stream)
    }

    fn slot_index(&self, number: u32) -> Option<usize> {
        // Clients use consecutive odd IDs, so the distance from the last slot usually gives the index.
        let distance = self.slots.back()?.0.checked_sub(number)? as usize / 2;
        if let Some(index) = (self.slots.len() - 1).checked_sub(distance)
            && self.slots[index].0 == number
        {
            return Some(index);
        }
        self.slots
            .binary_search_by_key(&number, |(number, _)| *number)
            .ok()
    }

    fn drop_empty_slots(&mut self) {
        let is_empty = |slot: &mut (u32, Option<Http2Stream<C>>)| slot.1.is_none();
        while self.slots.pop_front_if(is_empty).is_some() {}
        while self.slots.pop_back_if(is_empty).is_some() {}
        let empty = self.slots.len() - self.open;
        if empty > self.open.max(STREAMS_KEPT) {
            self.slots.retain(|(_, stream)| stream.is_some());
        }
        let kept = self.slots.len().max(STREAMS_KEPT);
        if self.slots.capacity() > 4 * kept {
            self.slots.shrink_to(2 * kept);
        }
    }
}

impl<C> Default for StreamTable<C> {
    fn default() -> Self {
        Self {
            slots: VecDeque::new(),
            open: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::window::ReceiveWindow;
    use super::*;

    fn new_stream(call: u32) -> Http2Stream<u32> {
        Http2Stream::new(call, 0, ReceiveWindow::new(0))
    }

    fn check_invariants(streams: &StreamTable<u32>) {
        let occupied = |slot: Option<&(u32, Option<_>)>| slot.is_none_or(|slot| slot.1.is_some());
        assert!(occupied(streams.slots.front()) && occupied(streams.slots.back()));
        assert!(streams.slots.iter().is_sorted_by(|a, b| a.0 < b.0));
        assert_eq!(streams.open, streams.iter().count());
        let empty = streams.slots.len() - streams.open;
        assert!(empty <= streams.open.max(STREAMS_KEPT));
        assert!(streams.slots.capacity() <= 4 * streams.slots.len().max(STREAMS_KEPT));
    }

    proptest! {
        /// Each step opens some streams, then removes every `span`-th one starting at `from`.
        #[test]
        fn stream_table_matches_a_map_model(
            steps in vec((0..100_u32, 1..4_usize, 0..200_usize), 1..12),
        ) {
            let (mut streams, mut model) = (StreamTable::default(), BTreeMap::new());
            let mut next = 1;
            for (opened, span, from) in steps {
                for number in (next..).step_by(2).take(opened as usize) {
                    streams.insert(number, new_stream(number));
                    model.insert(number, number);
                }
                next += 2 * opened;
                let gone: Vec<u32> = model.keys().copied().skip(from).step_by(span).collect();
                for number in gone {
                    prop_assert_eq!(streams.remove(number).map(|it| it.call), model.remove(&number));
                    prop_assert!(streams.remove(number).is_none());
                }
                check_invariants(&streams);
                prop_assert_eq!(streams.len(), model.len());
                let open: Vec<_> = streams.iter().map(|(number, it)| (number, it.call)).collect();
                prop_assert_eq!(open, model.clone().into_iter().collect::<Vec<_>>());
                for number in 0..next {
                    let found = streams.get(number).map(|it| it.call);
                    prop_assert_eq!(found, model.get(&number).copied());
                }
            }
        }
    }

    #[test]
    fn stream_table_capacity_shrinks_after_a_burst() {
        let mut streams = StreamTable::default();
        let burst = 100 * STREAMS_KEPT as u32;
        (0..burst).for_each(|number| streams.insert(number, new_stream(number)));
        (0..burst).for_each(|number| assert!(streams.remove(number).is_some()));
        assert!(streams.slots.capacity() <= 4 * STREAMS_KEPT);
        assert!(streams.slots.capacity() >= STREAMS_KEPT);
    }
}
