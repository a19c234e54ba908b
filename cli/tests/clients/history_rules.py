"""Checks a client history against the documented guarantees. Pure: no socket, no clock.

Where data may be lost is decided by epochs, not by seconds, so a busy machine changes no verdict. An operation is
*safe* if neither the node that was asked nor the key's primary failed in its epoch or later. A write is *durable* if it
is safe, or if WAIT confirmed all replicas and no more nodes failed afterwards than there are replicas.

| rule      | holds for  | says                                                                                  |
|-----------|------------|---------------------------------------------------------------------------------------|
| invented  | all reads  | the value was sent for this key before, and was not refused                           |
| ttl       | all reads  | the value had not expired                                                             |
| old       | safe reads | no durable write or safe read of another value lies between the value's write and it  |
| lost      | safe reads | the same for nil, which comes from the initial state, a DEL, or a possible expiry     |
| wait      | safe reads | `old` or `lost`, where it was WAIT that made the write durable                        |
| twice     | counters   | a counter rises by no more than the increments that were sent                         |
| uncounted | counters   | nor by less than the safe ones, of which no two have the same reply                   |
| disagree  | last reads | all nodes give the same value                                                         |
| reply     | everything | no error but those of docs/reference/differences.md                                             |

A write whose outcome is unknown may be executed at any later time, or never. A SET may be executed twice before its
reply. A key whose copies were all away may be missed, and then come back with them. Likewise, an outdated copy
that takes over, or that returns first, may show an old value until the former primary returns.
"""

import collections
import dataclasses
import math

OK, REFUSED, UNKNOWN, UNEXPECTED = "ok", "refused", "unknown", "unexpected"
# The node was removed, restarted, or in a branch; `epoch` is the first epoch after that.
Failure = collections.namedtuple("Failure", "node epoch")
Finding = collections.namedtuple("Finding", "rule operations")


@dataclasses.dataclass(slots=True, eq=False)
class Operation:
    """One command on one key; an MSET is one for each of its keys. Times are in seconds."""

    command: str
    key: str
    value: object  # the value written, or the reply to GET or INCR
    start: float
    end: float
    node: int = 0
    epoch: int = 0  # a lower bound on the node's epoch at the start
    outcome: str = OK
    ttl: float = math.inf
    copies: int = 0  # WAIT's reply
    is_last: bool = False  # read after the cluster had settled
    note: str = ""

    @property
    def latest(self):
        """The latest time at which it can have been executed."""
        return self.end if self.outcome == OK else math.inf

    def __str__(self):
        more = f" PX {self.ttl * 1000:.0f}" * (self.ttl < math.inf) + f" WAIT={self.copies}" * (self.copies > 0)
        return (f"{self.start:.3f}-{self.end:.3f} node {self.node} epoch {self.epoch}: "
                f"{self.command} {self.key} {self.value}{more}: {self.outcome} {self.note}")


@dataclasses.dataclass
class History:
    """Operations on keys that were missing at first, and what happened to the cluster meanwhile."""

    operations: list
    failures: set
    primary: object  # (key, epoch) -> node; None where the epoch's map was not seen
    replicas: int = 1
    ttl_slack: float = 0.0
    outdated: frozenset = frozenset()  # the nodes that have logged a takeover with outdated copies

    def is_safe(self, op):
        """Whether `op` succeeded, and no failure can have affected it."""
        return op.outcome == OK and not any(
            node == op.node or self.primary(op.key, epoch) in (node, None)
            for node, until in self.failures for epoch in range(op.epoch, until))

    def is_confirmed(self, op):
        """Whether WAIT's guarantee covers `op`."""
        return op.copies >= self.replicas >= len({node for node, until in self.failures if until > op.epoch})

    def may_be_away(self, op):
        """Whether `op` is a miss after its key's primary has failed, and more nodes than there are replicas."""
        earlier = [failure for failure in self.failures if failure.epoch <= op.epoch]
        return (op.command == "GET" and op.value is None and len({node for node, _ in earlier}) > self.replicas
                and any(self.primary(op.key, until - 1) in (node, None) for node, until in earlier))

    def may_be_outdated(self, op):
        """Whether `op` is a read after its key's primary has failed, and a node with outdated copies has replaced it."""
        return op.command == "GET" and any(
            until <= op.epoch and self.primary(op.key, until - 1) == node and self.primary(op.key, until) in self.outdated
            for node, until in self.failures)

    def findings(self):
        """The first violation of each key."""
        by_key = collections.defaultdict(list)
        for op in sorted(self.operations, key=lambda op: op.start):
            if op.outcome != REFUSED:
                by_key[op.key].append(op)
        return [finding for ops in by_key.values() if (finding := next(self._of_key(ops), None))]

    def _of_key(self, ops):
        yield from (Finding("reply", [op]) for op in ops if op.outcome == UNEXPECTED)
        safe = {op for op in ops if self.is_safe(op)}
        is_counter = any(op.command == "INCR" for op in ops)
        # Such a read is judged, but proves nothing about later ones.
        proofs = {op for op in safe if not (self.may_be_away(op) or self.may_be_outdated(op))}
        yield from _of_counter(ops, safe, proofs) if is_counter else self._of_values(ops, safe, proofs)
        last = [op for op in ops if op.is_last and op.outcome == OK]
        if len({op.value for op in last}) > 1 and all(op.ttl == math.inf for op in ops):
            yield Finding("disagree", last)

    def _of_values(self, ops, safe, proofs):
        writes = [Operation("DEL", ops[0].key, None, -math.inf, -math.inf, note="(the start)")]
        writes += [op for op in ops if op.command != "GET"]
        certain = [op for op in reversed(ops) if op in proofs or self.is_confirmed(op)]
        for read in (op for op in ops if op.command == "GET" and op.outcome == OK):
            sources = [op for op in writes if op.start <= read.end and (
                op.value == read.value or (read.value is None and op.start + op.ttl - self.ttl_slack <= read.end))]
            source = max(sources, key=lambda op: op.latest, default=None)
            if source is None:
                yield Finding("invented", [read])
            elif read.value is not None and read.start > source.latest + source.ttl + self.ttl_slack:
                yield Finding("ttl", [source, read])
            elif read in safe:
                # Expiry times differ slightly between copies: nil does not prove that the key expired on both.
                same = (source.value, None) if source.ttl < math.inf else (source.value,)
                newer = next((op for op in certain if source.latest < op.start and op.end < read.start
                              and (op.command != "GET" or op.value not in same)), None)
                if newer:
                    rule = "wait" if newer not in safe else "lost" if read.value is None else "old"
                    yield Finding(rule, [source, newer, read])


def _of_counter(ops, safe, proofs):
    increments = [op for op in ops if op.command == "INCR"]
    zero = Operation("GET", ops[0].key, 0, -math.inf, -math.inf, note="(the start)")
    replies = {}
    for op in (op for op in ops if op.outcome == OK):
        if not str(op.value or 0).isdigit():
            yield Finding("invented", [op])
            return
        earlier = [other for other in ops if other in proofs and other.end < op.start] if op in safe else []
        for base in [*earlier[-1:], zero]:
            rise = int(op.value or 0) - int(base.value or 0)
            possible = [one for one in increments if one is not base and base.start <= one.latest
                        and one.start <= op.end]
            if rise > len(possible):
                yield Finding("twice", [base, op])
            if op in safe and rise < sum(one in safe and base.end < one.start and (one.end < op.start or one is op)
                                         for one in possible):
                yield Finding("uncounted", [base, op])
        if op.command == "INCR" and op in safe and replies.setdefault(op.value, op) is not op:
            yield Finding("uncounted", [replies[op.value], op])
