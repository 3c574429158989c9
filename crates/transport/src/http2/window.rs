//! Receive-side flow control.

/// How much a client may still send, on one stream or on the whole connection.
///
/// Invariant: `available + released <= size`. The difference is data that the server has not processed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceiveWindow {
    size: u32,
    /// Bytes that the client may still send.
    available: u32,
    /// Processed bytes not yet announced in a WINDOW_UPDATE.
    released: u32,
}

impl ReceiveWindow {
    pub(super) fn new(size: u32) -> Self {
        Self {
            size,
            available: size,
            released: 0,
        }
    }

    /// Returns `false` if `bytes` exceeds the receive window.
    pub(super) fn try_consume(&mut self, bytes: u32) -> bool {
        let left = self.available.checked_sub(bytes);
        self.available = left.unwrap_or(self.available);
        left.is_some()
    }

    /// Grows the window to `size` and counts all received bytes as processed. Returns the WINDOW_UPDATE increment, if
    /// one is due.
    pub(super) fn reopen(&mut self, size: u32) -> Option<u32> {
        (self.size, self.released) = (size, 0);
        self.release(size - self.available)
    }

    /// Releases processed bytes. Returns the WINDOW_UPDATE increment once half the window has been released.
    pub(super) fn release(&mut self, bytes: u32) -> Option<u32> {
        // `try_consume` refuses a client that sends too much, so only the server can break this, by releasing bytes twice.
        let unprocessed = self.size - self.available - self.released;
        assert!(
            bytes <= unprocessed,
            "cannot release {bytes} bytes of a receive window that holds {unprocessed}"
        );
        self.released += bytes;
        if self.released < self.size / 2 {
            return None;
        }
        self.available += self.released;
        Some(std::mem::take(&mut self.released))
    }
}

#[cfg(test)]
mod tests {
    use super::ReceiveWindow;

    #[test]
    #[should_panic = "cannot release 1 bytes"]
    fn bytes_cannot_be_released_twice() {
        let mut window = ReceiveWindow::new(100);
        assert!(window.try_consume(10));
        window.release(10);
        window.release(1);
    }

    #[test]
    fn receive_window_is_enforced_and_updates_are_batched() {
        let mut window = ReceiveWindow::new(100);
        assert!(window.try_consume(60));
        assert!(!window.try_consume(41));
        assert_eq!(window.release(49), None);
        assert!(
            !window.try_consume(41),
            "released bytes count only once announced"
        );
        assert_eq!(window.release(11), Some(60));
        assert!(window.try_consume(100));
        assert!(!window.try_consume(1));
    }
}
