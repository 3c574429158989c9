//! State that the calls of one connection turn share.

use std::any::Any;

/// Passed to the service with every call of a turn. The service collects work in it and does that work together in
/// [`Service::end_turn`](super::Service::end_turn).
#[derive(Default)]
pub struct Turn(Option<Box<dyn Any>>);

impl Turn {
    /// Returns the service's per-turn data, created at the first call.
    pub fn data_or_default<T: Default + 'static>(&mut self) -> &mut T {
        // A thread may serve several services. Their data is empty between turns, so nothing is lost here.
        if !self.0.as_deref().is_some_and(<dyn Any>::is::<T>) {
            self.0 = Some(Box::<T>::default());
        }
        self.existing_data()
            .expect("the data shared by a batch of requests must exist, as it was just initialized")
    }

    /// Returns the service's per-turn data if there is any.
    pub fn existing_data<T: 'static>(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()?.downcast_mut()
    }
}

impl std::fmt::Debug for Turn {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Turn").finish_non_exhaustive()
    }
}
