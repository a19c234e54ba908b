//! The time at which a command executes, and conversions of deadlines.

use fulmar_engine::{FieldDeadline, Item, Time};
use fulmar_protocol::command::Deadline;

/// The time at which a command executes, on both clocks.
///
/// The caller reads the clocks. `unix_ms - time` should change only when the wall clock is set, so that a
/// deadline given as a Unix time is reported as the same Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock, which the deadlines of keys use.
    pub time: Time,
    /// The wall clock, in milliseconds since the Unix epoch. The deadlines of fields use it.
    pub unix_ms: i64,
}

impl Now {
    /// When an item or one of its fields expires.
    pub(crate) fn first_deadline_of(self, item: &Item<'_>) -> Option<Time> {
        let of_fields = item.collection().and_then(|all| all.earliest().unix_ms());
        let of_fields = of_fields
            .map(|unix_ms| Time(self.time.0.saturating_add_signed(unix_ms - self.unix_ms)));
        item.deadline().into_iter().chain(of_fields).min()
    }

    /// The monotonic time in the type of the cluster's crate.
    #[must_use]
    pub const fn cluster_time(self) -> fulmar_cluster::Time {
        fulmar_cluster::Time(self.time.0)
    }

    /// The latest deadline of a hash's field that is past.
    #[inline]
    pub fn for_fields(self) -> FieldDeadline {
        FieldDeadline::at(self.unix_ms)
    }

    /// Milliseconds from now to `deadline`; not positive if it is past. Saturates.
    pub fn ms_until(self, deadline: Deadline) -> i64 {
        match deadline {
            Deadline::In { ms } => ms,
            Deadline::AtUnix { ms } => ms.saturating_sub(self.unix_ms),
        }
    }

    /// `deadline` on the monotonic clock. Not later than now if it is past. Saturates.
    pub fn time_of(self, deadline: Deadline) -> Time {
        Time(self.time.0.saturating_add_signed(self.ms_until(deadline)))
    }

    /// The Unix time of `time`, in milliseconds.
    pub fn unix_ms_at(self, time: Time) -> i64 {
        self.unix_ms
            .saturating_sub_unsigned(self.time.0.saturating_sub(time.0))
            .saturating_add(self.ms_left(time))
    }

    /// Milliseconds left until `time`; 0 if it is past.
    pub(crate) fn ms_left(self, time: Time) -> i64 {
        i64::try_from(time.0.saturating_sub(self.time.0)).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::{Deadline, Now, Time};

    const NOW: Now = Now {
        time: Time(5_000),
        unix_ms: 1_700_000_000_000,
    };

    #[test]
    fn both_forms_of_a_deadline_meet_on_the_monotonic_clock() {
        assert_eq!(NOW.time_of(Deadline::In { ms: 70 }), Time(5_070));
        assert_eq!(
            NOW.time_of(Deadline::AtUnix {
                ms: 1_700_000_000_070
            }),
            Time(5_070)
        );
        assert_eq!(NOW.ms_left(Time(5_070)), 70);
    }

    #[test]
    fn past_and_far_deadlines_saturate() {
        assert_eq!(NOW.time_of(Deadline::AtUnix { ms: 1 }), Time(0));
        assert_eq!(NOW.time_of(Deadline::In { ms: i64::MIN }), Time(0));
        assert_eq!(NOW.ms_until(Deadline::AtUnix { ms: i64::MIN }), i64::MIN);
        assert_eq!(NOW.ms_left(Time(u64::MAX)), i64::MAX);
    }
}
