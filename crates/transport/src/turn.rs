//! State that the calls of one connection turn share.

use std::any::Any;

use super::inline_replies::InlineReplies;

/// Passed to the service with every call of a turn. The service collects work in it and does that work together in
/// [`Service::end_turn`](super::Service::end_turn).
#[derive(Default)]
pub struct Turn {
    data: Vec<Box<dyn Any>>,
    pub(super) inline_replies: InlineReplies,
}

impl Turn {
    /// Returns the per-turn data of this type, created at the first call. It must be empty between turns.
    pub fn data_or_default<T: Default + 'static>(&mut self) -> &mut T {
        if self.existing_data::<T>().is_none() {
            self.data.push(Box::<T>::default());
        }
        self.existing_data()
            .expect("the data shared by a batch of requests must exist, as it was just initialized")
    }

    /// Returns the per-turn data of this type if there is any.
    pub fn existing_data<T: 'static>(&mut self) -> Option<&mut T> {
        self.data.iter_mut().find_map(|data| data.downcast_mut())
    }
}
