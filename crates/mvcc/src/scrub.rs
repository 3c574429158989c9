//! Background scan of all segments for corruption.
//!
//! Reads verify only the data that they touch. The scrubber verifies everything, segment by segment in
//! bounded steps, and then starts over. A segment that is merged during a pass is checked in the next.

use kvorum_storage::segment::{self, ChangeRevision, SegmentDamage};

use crate::View;

/// Verifies the checksums of all segments incrementally.
#[derive(Debug, Default)]
pub struct StoreScrubber {
    current: Option<segment::SegmentScrubber>,
    /// The last revision verified in the current scrub pass.
    checked_through: Option<ChangeRevision>,
}

/// The result of one scrub step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    /// Segment bytes verified in this step.
    pub bytes: usize,
    /// Whether this step completed a pass over all segments.
    pub pass_complete: bool,
}

impl StoreScrubber {
    /// Verifies the checksums of about `budget_bytes` more segment data.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a segment is corrupt. The process must stop so that the data is not served.
    pub fn step(
        &mut self,
        view: &View,
        budget_bytes: usize,
    ) -> Result<ScrubProgress, SegmentDamage> {
        let mut current = match self.current.take() {
            Some(current) => current,
            None => match self.start_next_segment(view) {
                Some(next) => next,
                None => {
                    self.checked_through = None;
                    return Ok(ScrubProgress {
                        bytes: 0,
                        pass_complete: true,
                    });
                }
            },
        };
        let (bytes, is_done) = current.step(budget_bytes)?;
        if is_done {
            self.checked_through = Some(current.segment().last_revision());
        } else {
            self.current = Some(current);
        }
        Ok(ScrubProgress {
            bytes,
            pass_complete: false,
        })
    }

    fn start_next_segment(&self, view: &View) -> Option<segment::SegmentScrubber> {
        let mut segments = view.log.segments().filter_map(|(_, segment)| segment);
        let next = segments.find(|segment| Some(segment.first_revision()) > self.checked_through);
        next.map(|segment| segment::SegmentScrubber::new(segment.clone()))
    }
}
