//! What a core keeps between two decisions about the load.

use super::serving::Serving;
use crate::host::Clocks;
use crate::stats::load_meter::LoadMeter;

/// A core's state for moving connections.
pub(in crate::core) struct Spread {
    pub(super) meter: LoadMeter,
    /// Only used on the first core.
    pub(super) serving: Serving,
    /// Where the next search for movable connections begins.
    pub(super) next: usize,
    pub(super) ticks_to_rest: u32,
}

impl Spread {
    pub(in crate::core) fn new(clocks: &dyn Clocks) -> Self {
        Self {
            meter: LoadMeter::new(clocks),
            serving: Serving::default(),
            next: 0,
            ticks_to_rest: 0,
        }
    }
}
