"""A plain client of three nodes gets what one redis-server gives, but for the refusals in docs/reference/differences.md."""

import collections
import contextlib
import os
import re
import tempfile

import differential
import random_commands
from checks import check
from cluster import Cluster
from harness import CheckFailed, require
from resp import Connection, Frames, encode

# What a cluster refuses. The rest of such a case would differ, too.
REFUSED = re.compile(rb"CROSSSLOT |-MOVED |non local key|is not allowed in cluster mode|Copying to another database is not allowed")
# Steps that show that it is a cluster, a cursor, and a script that scans its own node.
EXEMPT = re.compile(r"\b(CLUSTER|READONLY|READWRITE|ASKING|HELLO|WAIT|databases|SCAN 0|delete by pattern)\b", re.IGNORECASE)
# Steps that only see one node: after READONLY, after a script's SCAN, a script's count of subscribers, and the watch of a key
# that is missing before and after a write.
LOCAL = re.compile(r"READONLY .*KEYS|WordPress.*KEYS|EVAL .*'PUBLISH'|then SET k w PXAT 1: EXEC")
ON_ONE_NODE = {b"MSETNX", b"LCS", b"BITOP", b"COPY"}
LEFT_OUT = {b"SELECT", b"MOVE", b"SWAPDB", b"WATCH"}
WITH_ONE_KEY = {b"SET", b"GET", b"GETSET", b"GETDEL", b"APPEND", b"SETRANGE", b"STRLEN", b"PERSIST", b"SETNX"}


def compare(case, referee, subject, protocol):
    """Returns "same", "refused", or the first difference."""
    for step, want, got in differential.replies_of_both(case, referee, subject, protocol):
        if want != got and REFUSED.search(repr(got).encode()):
            return "refused"
        is_exempt = EXEMPT.search(step.text) or step.text == "EXEC" and EXEMPT.search(case.name)
        if want != got and not is_exempt and not LOCAL.search(f"{case.name}: {step.text}"):
            return f"{case.name}: {step.text}\nwant {differential.excerpt(want)}\ngot  {differential.excerpt(got)}"
    return "same"


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar")
def cases(context):
    """The differential cases, each through another node than the last."""
    with context.serve_referee(max_memory="256MiB") as server, Cluster(context, 3, max_memory="256MiB") as cluster:
        referee, subjects = differential.Side(server.port), [differential.Side(node.port) for node in cluster.nodes]
        cluster.wait_still(cluster.nodes[0])
        ends = collections.Counter()
        for number, case in enumerate(differential.all_cases(), context.seed):
            subject = subjects[number % 3]
            # The second run is for a TTL that ran out while the machine was busy.
            end = compare(case, referee, subject, 2 + number % 2)
            ends[compare(case, referee, subject, 2 + number % 2) if "PTTL" in end else end] += 1
            subject.end()
        context.note(f"{ends.pop('same')} cases are the same, {ends.pop('refused')} end in a documented refusal")
        require(not ends, "\n".join(ends))


def next_command(generator):
    """A random command that a cluster does not refuse; some are called by a script."""
    while True:
        arguments, how = generator.command()
        if arguments[0] in LEFT_OUT or arguments[0] == b"COPY" and b"DB" in arguments:
            continue
        if arguments[0] in ON_ONE_NODE:
            tagged = [b"{tag}1", b"{tag}2"]
            is_key = [word in random_commands.KEYS for word in arguments]
            arguments = [generator.one(tagged) if is_key[n] else word for n, word in enumerate(arguments)]
        if arguments[0] in WITH_ONE_KEY and len(arguments) > 1 and generator.random.random() < 0.3:
            script = b"return redis.pcall('%s', KEYS[1], unpack(ARGV))" % arguments[0]
            arguments = [b"EVAL", script, b"1", *arguments[1:]]
        return arguments, how


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar")
def random_pipelines(context):
    """One connection to each node, in and out of MULTI and scripts."""
    generator, total = random_commands.Generator(context.seed), 0
    with (context.serve_referee() as referee, Cluster(context, 3) as cluster,
          contextlib.ExitStack() as stack):
        pairs = [[stack.enter_context(Connection(port)) for port in (referee.port, node.port)] for node in cluster.nodes]
        for link in pairs[2]:
            link.ok("HELLO", 3)
        cluster.wait_still(cluster.nodes[0])
        queued, history = collections.defaultdict(list), collections.defaultdict(list)
        for _ in range(20_000 if context.long else 1_000):
            which = generator.random.randrange(3)
            burst = [next_command(generator) for _ in range(generator.random.randint(1, 20))]
            payload = b"".join(encode(*arguments) for arguments, _ in burst)
            want, got = (link.exchange(payload, Frames(len(burst))).frames for link in pairs[which])
            for (arguments, how), wanted, given in zip(burst, want, got):
                queued[which] += [how] * (wanted == b"+QUEUED\r\n")
                history[which].append([word[:20] for word in arguments])
                if not random_commands.same(wanted, given, how, queued[which]):
                    at = max(len(os.path.commonprefix([wanted, given])) - 60, 0)
                    raise CheckFailed(f"want {wanted[at:at + 200]!r}\ngot  {given[at:at + 200]!r}\n"
                                      + "\n".join(map(str, history[which][-30:])))
            total += len(burst)
    context.note(f"{total} commands, seed {context.seed}")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def rights_change_inside_multi(context):
    with context.serve_referee() as referee, Cluster(context, 2) as cluster:
        writes = [("INCR", cluster.key_of(node)) for node in cluster.nodes]
        for change in ("AUTH reader wrong", "AUTH secret", "ACL SETUSER reader -get", "ACL SETUSER writer -incr nonsense",
                       "AUTH reader secret", "HELLO 2 AUTH reader secret", "ACL SETUSER writer -incr"):
            replies = []
            for port in referee.port, cluster.nodes[0].port:
                with Connection(port) as link:
                    link.ok("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@all", "-incr")
                    link.ok("ACL", "SETUSER", "writer", "on", ">secret", "~*", "+@all")
                    for args in ("AUTH", "writer", "secret"), ("MULTI",), *writes, change.split(), *writes:
                        link.ok(*args)
                    reply = link.call("EXEC")
                    replies.append([str(one).split()[0] for one in reply[:2] + reply[3:]])
            require(replies[0] == replies[1], f"{change}: want {replies[0]}, got {replies[1]}")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def lost_rights_are_not_used_inside_multi(context):
    """Each case has the first words of its writes' replies, or None if the transaction is refused."""
    users = "user default on nopass ~* &* +@all\nuser reader on nopass ~* +@all -incr\nuser writer on nopass ~* +@all -incr\n"
    cases = [("AUTH reader x; SCRIPT-THERE; SCRIPT-HERE", ["ERR", "ERR"]),
             ("AUTH reader x; AUTH default x; SCRIPT-THERE", ["1"]),
             ("ACL SETUSER writer >other; SCRIPT-THERE", ["1"]),
             ("ACL SETUSER writer -incr; THERE; SCRIPT-HERE", ["NOPERM", "ERR"]),
             ("ACL SETUSER writer -incr; SCRIPT-THERE", None),
             ("SCRIPT-THERE; AUTH reader x; SCRIPT-THERE", None),
             ("AUTH reader x; SCRIPT-HERE; PUSH-THERE", None),
             ("ACL LOAD; THERE; HERE", ["NOPERM", "NOPERM"]),
             ("ACL SETUSER writer -incr; ACL SAVE; ACL LOAD; THERE", None),
             ("AUTH reader x; ACL DELUSER writer; AUTH writer x; THERE", ["NOPERM"]),
             ("AUTH reader x; CONFIG SET requirepass new; AUTH default old; THERE", None),
             ("ACL DELUSER writer; THERE", None)]
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(users)
        file.flush()
        with Cluster(context, 2, aclfile=file.name) as cluster, cluster.nodes[0].connect() as judge:
            here, there = map(cluster.key_of, cluster.nodes)
            script = ("EVAL", "return redis.call('incr', KEYS[1])", 1)
            writes = {"HERE": ("INCR", here), "THERE": ("INCR", there), "PUSH-THERE": ("RPUSH", there, 1),
                      "SCRIPT-HERE": (*script, here), "SCRIPT-THERE": (*script, there)}
            for case, wanted in cases:
                judge.ok("ACL", "SETUSER", "writer", "on", "nopass", "~*", "+@all")
                judge.ok("DEL", here, there)
                steps = case.split("; ")
                with cluster.nodes[0].connect() as link:
                    for args in ("AUTH", "writer", "x"), ("MULTI",), *(writes.get(step, step.split()) for step in steps):
                        link.ok(*args)
                    reply = link.call("EXEC")
                if wanted is None:
                    require(str(reply).startswith("ERR not executed") and judge.ok("EXISTS", here, there) == 0, f"{case}: {reply}")
                else:
                    require([str(one).split()[0] for step, one in zip(steps, reply, strict=True) if step in writes] == wanted, f"{case}: {reply}")
