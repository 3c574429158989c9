//! Background scan of all segments for corruption.
//!
//! Reads verify only the data that they touch. The scrubber verifies everything, segment by segment in
//! bounded steps, and then starts over. A segment that is merged during a pass is checked in the next.

use kvorum_storage::segment::{self, Damage, Place};

use crate::View;

/// Verifies the checksums of all segments incrementally.
#[derive(Debug, Default)]
pub struct Scrub {
    current: Option<segment::Scrub>,
    /// The last revision checked in this pass.
    behind: Option<Place>,
}

/// The result of one scrub step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Bytes that were checked.
    pub bytes: usize,
    /// Whether this step completed a pass over all segments.
    pub is_round: bool,
}

impl Scrub {
    /// Verifies about `budget_bytes` more.
    ///
    /// # Errors
    ///
    /// [`Damage`] if a segment is corrupt. The process must stop so that the data is not served.
    pub fn step(&mut self, view: &View, budget_bytes: usize) -> Result<Scrubbed, Damage> {
        let mut current = match self.current.take() {
            Some(current) => current,
            None => match self.next(view) {
                Some(next) => next,
                None => {
                    self.behind = None;
                    return Ok(Scrubbed {
                        bytes: 0,
                        is_round: true,
                    });
                }
            },
        };
        let (bytes, is_done) = current.step(budget_bytes)?;
        if is_done {
            self.behind = Some(current.segment().last());
        } else {
            self.current = Some(current);
        }
        Ok(Scrubbed {
            bytes,
            is_round: false,
        })
    }

    fn next(&self, view: &View) -> Option<segment::Scrub> {
        let mut segments = view.log.segments().filter_map(|(_, segment)| segment);
        let next = segments.find(|segment| Some(segment.first()) > self.behind);
        next.map(|segment| segment::Scrub::new(segment.clone()))
    }
}
