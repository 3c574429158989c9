//! Receive-side flow control.

/// How much a client may still send, on one stream or on the whole connection.
///
/// Invariant: `available + released <= size`. The difference is data that the server has not processed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceiveWindow {
    full: u32,
    /// Bytes that the client may still send.
    left: u32,
    /// Processed bytes not yet announced in a WINDOW_UPDATE.
    released: u32,
}

impl ReceiveWindow {
    pub(super) fn new(size: u32) -> Self {
        Self {
            full: size,
            left: size,
            released: 0,
        }
    }

    /// Returns `false` if `bytes` exceeds the window.
    pub(super) fn take(&mut self, bytes: u32) -> bool {
        let left = self.left.checked_sub(bytes);
        self.left = left.unwrap_or(self.left);
        left.is_some()
    }

    /// Releases processed bytes. Returns the WINDOW_UPDATE increment once half the window has been released.
    pub(super) fn release(&mut self, bytes: u32) -> Option<u32> {
        self.released += bytes;
        if self.released < self.full / 2 {
            return None;
        }
        self.left += self.released;
        Some(std::mem::take(&mut self.released))
    }
}

#[cfg(test)]
mod tests {
    use super::ReceiveWindow;

    #[test]
    fn client_is_told_in_large_steps_and_held_to_what_it_was_told() {
        let mut window = ReceiveWindow::new(100);
        assert!(window.take(60));
        assert!(!window.take(41));
        assert_eq!(window.release(49), None);
        assert!(!window.take(41), "released bytes count only once announced");
        assert_eq!(window.release(11), Some(60));
        assert!(window.take(100));
        assert!(!window.take(1));
    }
}
