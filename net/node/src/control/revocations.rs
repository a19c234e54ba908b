//! Sends and receives the datagrams of [`Revocations`](crate::cluster::revocations::Revocations).

use bytes::Buf;
use fulmar_cluster::datagram::DatagramKind;
use fulmar_cluster::{Incarnation, NodeId, Time};

use super::Control;
use crate::forward::forwards::FORWARD_MS_MAX;
use crate::wire::reply_room::RevokedAt;

/// A revocation is logged if there was none for this long.
const QUIET_MS: u64 = 10_000;

impl Control<'_> {
    /// Sends a new revocation of this node at once.
    pub(super) fn announce_revocation(&mut self) {
        let own = self.shared.revocations.own_at();
        let last = std::mem::replace(&mut self.announced_revocation, own);
        if own == last {
            return;
        }
        self.send_revocation(own);
        if last == RevokedAt::default() || own.long.ms_since(last.long) >= QUIET_MS {
            tracing::warn!(
                "no memory is left for replies to forwarded writes, so some of them get OOM; clients may be reading too slowly"
            );
        }
    }

    /// To be called once a tick. The last one is repeated while its commands may be under way, since datagrams get lost.
    pub(crate) fn tick_revocations(&self, now: Time) {
        let at = self.announced_revocation;
        if at != RevokedAt::default() && now.ms_since(at.long) < FORWARD_MS_MAX {
            self.send_revocation(at);
        }
        self.shared.revocations.expire(now);
    }

    fn send_revocation(&self, at: RevokedAt) {
        let payload = [
            self.shared.own.0,
            self.shared.incarnation.0,
            at.long.0,
            at.all.0,
        ]
        .map(u64::to_le_bytes);
        self.send_to_members(DatagramKind::Revocation, &payload.concat());
    }

    pub(super) fn handle_revocation(&self, mut payload: &[u8], now: Time) {
        if let [Ok(node), Ok(start), Ok(long), Ok(all)] = [(); 4].map(|()| payload.try_get_u64_le())
        {
            let sender = (NodeId(node), Incarnation(start));
            let (long, all) = (Time(long), Time(all));
            self.shared
                .revocations
                .insert(sender, RevokedAt { long, all }, now);
        }
    }
}
