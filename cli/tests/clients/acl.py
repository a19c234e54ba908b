"""Users and permissions (ACL), as in Redis 7: every rule and its effect, ACL files, the log, HTTP and a cluster."""

import contextlib
import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from acl_rules import BROKEN_FILES, DIALOGUES, FILE, USERS, Both, Generator, commands, in_order
from checks import check, parallel
from cluster import Cluster
from cluster_network import Network
from generated_cases import COMMANDS
from harness import CheckFailed, Server, fulmar_command, redis_command, require, wait_until
from http_curl import curl
from password import talk
from redis_py import equal
from resp import Closed, Connection, encode
from returning.setup import cut_off

ROUNDS = 30
# Commands that need no permission.
FREE = {"auth", "hello", "quit", "reset"}
# The commands that test users run; some of redis-server's others block or stop the server.
RUN = {*" ".join(COMMANDS).lower().split(), "acl", "latency", "memory", "object", "slowlog", "substr"} - FREE
NO_KEY = b"-NOPERM this user has no permissions to access one of the keys used as arguments\r\n"
ABORTED = b"-EXECABORT Transaction discarded because of previous errors.\r\n"


def no_command(name):
    """The end of the error for a denied command; for EXEC the error begins with EXECABORT."""
    return f"NOPERM this user has no permissions to run the '{name}' command\r\n".encode()


def closed(link):
    """Whether the server ends a connection before its timeout."""
    try:
        link.fill()
    except Closed:
        return True
    except CheckFailed:
        pass
    return False


# ---- rules, and what they allow


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def random_rules(context):
    """Rules of every kind, invalid ones too, give the same replies and the same users as in redis-server."""
    with context.serve_referee() as referee, context.serve() as server:
        both = Both(referee, server)
        both.agree(ROUNDS * (20 if context.long else 1), Generator(context.seed, commands(both.links[0])).changes)


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def random_rights(context):
    """Random users run random commands: ACL DRYRUN and the denials match redis-server's, in MULTI too."""
    with context.serve_referee() as referee, context.serve() as server:
        both = Both(referee, server)
        theirs, ours = map(commands, both.links)
        table = {name: entry for name, entry in theirs.items() if name in ours}
        both.agree(ROUNDS * (20 if context.long else 1), Generator(context.seed, table, RUN).attempts)
        context.note(", ".join(f"{text}: {count}" for text, count in both.verdicts.most_common(5)))


@check(timeout=30, shards=(1, 2), dispatch=("borrow",))
def dialogues(context):
    """Scripted logins and commands get redis-server's replies byte for byte, except for HELLO."""
    with context.serve_referee() as referee, context.serve() as server:
        both = Both(referee, server)
        for user in ("default resetpass >main", *USERS):
            equal(both.ask("ACL", "SETUSER", *re.findall(r"\(.*?\)|\S+", user)), [b"+OK\r\n"] * 2, user)
        for line in re.split(r"\n(?=\S)", DIALOGUES.strip()):
            dialogue = [command.split() for command in line.split(";")]
            wanted, got = (talk(port, dialogue) for port in both.ports)
            for command, want, reply in zip(dialogue, wanted, got):
                equal(reply, want, f"{' '.join(command)} in {line}")
            equal(len(got), len(wanted), f"replies to {line}")


@check(timeout=30, shards=(2,), dispatch=("borrow",))
def own_rights_change_within_a_pipeline(context):
    """Also when a transaction changes them."""
    with context.serve() as server, Connection(server.port) as link:
        for text in ("ACL SETUSER default -incr; INCR k", "MULTI; ACL SETUSER default -decr; EXEC; DECR k"):
            pipeline = [encode(*command.split()) for command in text.split(";")]
            link.send(b"".join(pipeline))
            equal(str([link.reply() for _ in pipeline][-1])[:6], "NOPERM", text)


@check(timeout=30, shards=(1, 2))
def another_user_by_a_transaction(context):
    """A login inside MULTI applies the new user's permissions; removing the password unlocks open connections."""
    with context.serve(requirepass="old") as server, Connection(server.port) as judge:
        judge.ok("AUTH", "old")
        judge.ok("ACL", "SETUSER", "lim", "on", ">p", "~a:*", "+get", "+ping", "+multi", "+exec")
        for login in (("AUTH", "lim", "p"), ("HELLO", 2, "AUTH", "lim", "p")):
            with Connection(server.port) as link:
                link.ok("AUTH", "old")
                for command in (("MULTI",), login, ("EXEC",)):
                    link.call(*command)
                equal(str(link.call("SET", "b", 1))[:6], "NOPERM", f"SET after {login} in MULTI")
                equal(link.call("GET", "a:1"), None)
        with Connection(server.port) as early:
            equal(str(early.call("GET", "x"))[:6], "NOAUTH")
            judge.ok("CONFIG", "SET", "requirepass", "")
            equal(early.call("GET", "x"), None, "without a password")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def configured_passwords(context):
    """Nodes share users, but each keeps the password from its own configuration, even when that changes."""
    with Cluster(context, 2) as cluster:
        one, other = cluster.nodes
        one.flags, other.flags = {"requirepass": "first"}, {"requirepass": "second"}
        for node in cluster.nodes:
            node.terminate()
        for node in cluster.nodes:
            node.start()

        def enters(node, password):
            with node.connect() as link:
                return link.call("AUTH", password) == b"OK"
        wait_until(lambda: enters(one, "first") and enters(other, "second"), 5, "each has its own")
        with one.connect() as link:
            link.ok("AUTH", "first")
            link.ok("ACL", "SETUSER", "eve", "on", ">old", "+@all", "~*")
            # A node that has this last change also has the previous one.
            link.ok("ACL", "SETUSER", "default", "-flushall", ">both")
        wait_until(lambda: enters(other, "both"), 5, "the other hears of it")
        equal([enters(other, word) for word in ("first", "second")], [False, True], "the other's passwords")
        with other.connect() as link:
            link.ok("AUTH", "eve", "old")
            with one.connect() as judge:
                judge.ok("AUTH", "first")
                judge.ok("ACL", "DELUSER", "eve")
                judge.ok("ACL", "SETUSER", "eve", "on", ">new", "+@all", "~*")
            wait_until(link.is_closed, 5, "who was the deleted user is sent away at the other node, too")
        one.terminate()
        one.flags = {"requirepass": "third"}
        one.start()
        equal([enters(one, word) for word in ("first", "third", "both")], [False, True, True], "after a restart")
        with one.connect() as link:
            link.ok("AUTH", "third")
            link.ok("CONFIG", "SET", "requirepass", "fourth")
        one.terminate()
        one.flags = {"requirepass": "fourth"}
        one.start()
        equal([enters(one, word) for word in ("third", "both", "fourth")], [False, False, True], "after CONFIG SET")
        wait_until(lambda: enters(other, "fourth"), 5, "the other hears of it")
        other.terminate()
        other.start()
        require(enters(other, "second"), "its configured password is refused")
        equal([bool(node.log_lines("configured password is not the cluster's")) for node in cluster.nodes], [False, True], "the warnings")
        with other.connect() as client:
            client.ok("AUTH", "second")
            client.ok("ACL", "SETUSER", "default", ">fifth")
        wait_until(lambda: enters(one, "fifth"), 5, "the first hears of it")
        equal([enters(node, "second") for node in cluster.nodes], [False, True], "the replaced password")


@check(timeout=60, shards=(1,), only="fulmar")
def an_earlier_command_does_not_open_a_joining_node(context):
    with Cluster(context, 2, start=False, requirepass="sesame", bootstrap_expect=None, join=None) as cluster:
        founder, joiner = cluster.nodes
        founder.start()
        with founder.connect() as link:
            for command in ("AUTH", "sesame"), ("CONFIG", "SET", "requirepass", ""), ("ACL", "SETUSER", "later", "on", ">word"):
                link.ok(*command)
        joiner.flags = {"join": founder.join_address}
        joiner.start()
        wait_until(lambda: joiner.call("AUTH", "later", "word") == b"OK", 10, "it has the users")
        require("NOAUTH" in str(joiner.call("DBSIZE")), "it is open")
        for password in "other", "":
            with founder.connect() as link:
                link.call("AUTH", "other")
                link.ok("CONFIG", "SET", "requirepass", password)
        wait_until(lambda: joiner.call("PING") == b"PONG", 5, "a later command opens it")


@check(timeout=60, shards=(1,), only="fulmar")
def a_password_of_config_set_can_be_revoked_at_any_node(context):
    def valid(node):
        with node.connect() as link:
            return [word for word in ("first", "second", "third") if link.call("AUTH", word) == b"OK"]

    def change(node, password, *command, expected):
        with node.connect() as link:
            link.ok("AUTH", password)
            link.ok(*command)
        wait_until(lambda: [valid(node) for node in cluster.nodes] == expected, 5, f"the passwords after {command}")

    with Cluster(context, 2) as cluster:
        one, other = cluster.nodes
        for node in cluster.nodes:
            node.terminate()
        for node in cluster.nodes:
            node.flags = {"requirepass": "first"}
            node.start()
        change(one, "first", "CONFIG", "SET", "requirepass", "second", expected=[["second"]] * 2)
        other.terminate()
        other.start()
        change(other, "first", "ACL", "SETUSER", "default", ">third", "<second", expected=[["third"], ["first", "third"]])
        change(other, "first", "ACL", "SETUSER", "default", ">first", expected=[["first", "third"]] * 2)


@check(timeout=60, shards=(1,), only="fulmar")
def a_cut_off_node_brings_no_revoked_password_back(context):
    with Cluster(context, 3, network=Network()) as cluster:
        one, _, apart = cluster.nodes
        for name in ("ann", "bob"):
            one.call("ACL", "SETUSER", name, "on", ">old")
        cut_off(cluster, apart)
        one.call("ACL", "SETUSER", "ann", "<old", ">new")
        for name in ("ann", "bob"):
            apart.call("ACL", "SETUSER", name, ">third")
        cluster.network.heal()

        def valid(node):
            with node.connect() as link:
                return [(name, word) for name in ("ann", "bob") for word in ("old", "new", "third")
                        if link.call("AUTH", name, word) == b"OK"]
        expected = [("ann", "new"), ("bob", "old"), ("bob", "third")]
        wait_until(lambda: all(valid(node) == expected for node in cluster.nodes), 20, "the quorum's change wins")


@check(timeout=60, shards=(1,), only="fulmar")
def a_replaced_password_stays_revoked(context):
    with Cluster(context, 2, start=False) as cluster:
        one, other = cluster.nodes

        def configure(node, password):
            node.flags = {"requirepass_file": cluster.file(f"password{node.index}", password)}

        def accepted(node):
            with node.connect() as link:
                return [word for word in ("first", "second", "third") if link.call("AUTH", word) == b"OK"]

        def restart(node):
            node.terminate()
            node.start()

        cluster.start()
        for node in cluster.nodes:
            configure(node, "first")
            restart(node)
        configure(one, "second")
        one.server.signal(signal.SIGHUP)
        wait_until(lambda: accepted(one) == accepted(other) == ["second"], 10, "both have the reloaded password")
        configure(one, "third")
        restart(one)
        equal(accepted(one), ["third"], "after a restart with another password")
        wait_until(lambda: accepted(other) == ["third"], 10, "the other node follows, and does not go back to its first password")
        new = cluster.make_node()
        configure(new, "third")
        new.start()
        wait_until(lambda: os.path.exists(f"{new.directory}/users.records"), 20, "a new node gets the users")
        equal(accepted(new), ["third"], "at a new node")


@check(timeout=60, shards=(1,), only="fulmar")
def users_are_saved_once_the_disk_works_again(context):
    with Cluster(context, 1) as cluster:
        node, = cluster.nodes
        os.mkdir(f"{node.directory}/users.records")
        node.call("ACL", "SETUSER", "ann", "on")
        wait_until(lambda: node.log_lines("cannot save the ACL users"), 5, "saving fails")
        os.rmdir(f"{node.directory}/users.records")
        wait_until(lambda: os.path.isfile(f"{node.directory}/users.records"), 10, "they are saved")


@check(timeout=60, shards=(1,), only="fulmar")
def a_change_is_saved_before_its_reply(context):
    with Cluster(context, 1, start=False) as cluster:
        node, = cluster.nodes
        node.wrapper = ["strace", "-D", "-f", "-o", "/dev/null", "--seccomp-bpf", "-P", f"{node.directory}/users.records.new",
                        "-e", "trace=fsync", "-e", "inject=fsync:delay_enter=500000"]
        cluster.start()
        node.call("ACL", "SETUSER", "ann", "on")
        node.kill()
        cluster.start()
        equal(node.call("ACL", "USERS"), [b"ann", b"default"], "the users after a crash")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def file_of_a_node(context):
    """Edits to a node's ACL file while it is down take effect; unedited users stay as the cluster has them."""
    with Cluster(context, 1) as cluster:
        node = cluster.nodes[0]
        path = cluster.file("users.acl", "user default on nopass ~* &* +@all\nuser ann on >old ~* +@all\n")
        node.terminate()
        node.flags = {"aclfile": path}
        node.start()

        def users():
            with node.connect() as link:
                return {line.split()[1].decode(): line for line in link.ok("ACL", "LIST")}
        with node.connect() as link:
            link.ok("ACL", "SETUSER", "bob", "on", ">pw", "~b:*", "+get")
            link.ok("ACL", "SETUSER", "ann", "-flushall")
        before = users()
        for text in ("user default on nopass ~* &* +@all\nuser ann on >old ~* +@all\n",
                     "user default on nopass ~* &* +@all\nuser ann off\nuser eve on nopass +ping\n"):
            wait_until(lambda: os.path.exists(f"{node.directory}/users.records"), 5, "the changes are on the disk")
            time.sleep(0.2)
            node.terminate()
            cluster.file("users.acl", text)
            node.start()
            if "eve" in text:
                require(b" off" in users()["ann"] and "eve" in users(), f"{users()}")
                equal(users()["bob"], before["bob"], "who is not in the file")
            else:
                equal(users(), before, "with the same file")
        cluster.file("users.acl", "user bob on " + f"(~{'x' * 1_000}) " * 1_100)
        require("at most 1 MB" in str(node.call("ACL", "LOAD")) and "eve" in users(), "rules that no other node could get")


@check(timeout=60, shards=(1, 2))
def nothing_escapes(context):
    """Each command is denied to a user without permission for it or its keys: alone, inline and in a transaction."""
    with context.serve() as server, Connection(server.port) as judge:
        for name, entry in commands(judge).items():
            words = name.upper().split("|")
            if context.is_redis and words[0].lower() not in RUN | FREE:
                continue  # redis-server denies some of these to every user
            command = [*words, *["k"] * max(abs(entry[1]) - len(words), entry[3] - len(words) + 1, 0)]
            has_keys = entry[3] and not {b"movablekeys", b"pubsub"} & set(entry[2])
            # Denying CONFIG also denies CONFIG GET. The steps of a backup belong to SYNC.
            parent = "sync" if name in ("cluster|dumpstep", "cluster|dumppart") else name.split("|")[0]
            refusals = [(f"-{lacked}", no_command(name)) for lacked in {name, parent}]
            for rule, refusal in refusals + [("resetkeys", NO_KEY)] * bool(has_keys):
                judge.ok("ACL", "SETUSER", "ann", "reset", "on", "nopass", "allkeys", "allcommands", rule)
                with Connection(server.port) as link:
                    link.ok("AUTH", "ann", "")
                    if name in FREE:
                        require("NOPERM" not in str(link.call(*command)), f"{name} is free for all")
                        continue
                    sent = encode(*command) + " ".join(command).encode() + b"\r\n"
                    link.send(sent + encode("MULTI") + sent + encode("EXEC"))
                    replies = [link.frame() for _ in range(6)]
                    for reply in replies[:2] + replies[3:5] * (name != "multi"):
                        require(reply.endswith(refusal), f"{command} of a user with {rule}: {reply}")
                    if name not in ("multi", "exec"):
                        equal(replies[5], ABORTED, f"EXEC after {command}")


@check(timeout=60)
def at_once(context):
    """A granted or revoked permission applies to all open connections as soon as SETUSER has replied."""
    with context.serve() as server, Connection(server.port) as judge, contextlib.ExitStack() as stack:
        judge.ok("ACL", "SETUSER", "ann", "on", "nopass", "allkeys")
        links = [stack.enter_context(Connection(server.port)) for _ in range(12)]
        for link in links:
            link.ok("AUTH", "ann", "")
        for number in range(300):
            rule, want = (("+get", b"$-1\r\n"), ("-get", b"-" + no_command("get")))[number % 2]
            judge.ok("ACL", "SETUSER", "ann", rule)
            for link in links:
                link.send(encode("GET", "k"))
            equal({link.frame() for link in links}, {want}, f"after {rule}")


@check(timeout=60, shards=(1, 2))
def long_commands(context):
    """Permissions also apply to large values, many keys and long pipelines; a denied command changes nothing."""
    value = b"x" * 5_000_000
    many = [b"a%d" % number for number in range(3000)]
    pairs = [part for key in many for part in (key, b"v")]
    refused = [("SET", "b", value), ("APPEND", "b", value), ("SETRANGE", "b", 5, value), ("SETEX", "b", 9, value),
               ("GETSET", "a", value), ("MSET", "a", "v", "b", value), ("MSET", *pairs, "b", "v"), ("DEL", *many, "b"),
               ("MSETNX", *pairs, "b", "v"), ("MGET", *many, "b"), ("EXISTS", *many, "b")]
    with context.serve() as server, Connection(server.port) as judge, Connection(server.port) as link:
        judge.ok("ACL", "SETUSER", "ann", "on", "nopass", "~a*", "allcommands", "-getset")
        judge.ok("SET", "b", "old")
        link.ok("AUTH", "ann", "")
        for command in refused:
            refusal = b"-" + no_command("getset") if command[0] == "GETSET" else NO_KEY
            link.send(encode(*command) + encode("MULTI") + encode(*command) + encode("EXEC"))
            equal([link.frame() for _ in range(4)], [refusal, b"+OK\r\n", refusal, ABORTED],
                  f"{command[0]} of {len(command)} words")
        equal([judge.ok("DBSIZE"), judge.ok("GET", "b")], [1, b"old"], "nothing changed")
        link.send((encode("SET", "a", "1") + encode("GET", "b") + encode("GET", "a") + encode("SET", "b", "1")) * 500)
        equal([link.frame() for _ in range(2000)], [b"+OK\r\n", NO_KEY, b"$1\r\n1\r\n", NO_KEY] * 500, "a pipeline")


@check(timeout=60, shards=(2, 4), dispatch=("borrow",), only="fulmar")
def hot_keys(context):
    """Permissions also apply to hot keys, of which each core has a copy."""
    with context.serve(hot_key_rps=5) as server, Connection(server.port) as judge, contextlib.ExitStack() as stack:
        judge.ok("SET", "color", "red")
        judge.ok("ACL", "SETUSER", "ann", "on", "nopass", "allcommands", "~cold")
        links = [stack.enter_context(Connection(server.port)) for _ in range(12)]

        def is_hot():
            for link in links:
                equal(link.ok("GET", "color"), b"red")
            return "color" in str(judge.ok("HOTKEYS", "GET"))

        wait_until(is_hot, 15, "a hot key", interval=0.05)
        for link in links:
            link.ok("AUTH", "ann", "")
        for _ in range(20):
            for link in links:
                link.send(encode("GET", "color") + encode("MGET", "cold", "color"))
            equal({link.frame() for link in links for _ in range(2)}, {NO_KEY})
        shown = [links[0].ok("HOTKEYS", "GET"), links[0].ok("INFO", "hotkeys")]
        require("color" not in str(shown), f"the name of a key that the user may not read: {shown}")


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def an_internal_deletion_needs_the_right_to_delete_all_keys(context):
    with context.serve() as server, Connection(server.port) as judge, Connection(server.port) as link:
        judge.ok("SET", "bank", "1")
        for rules, is_allowed in (("~shop:* +@all", False), ("~* +@all -@write", False), ("~* +@all", True)):
            judge.ok("ACL", "SETUSER", "ann", "reset", "on", "nopass", *rules.split())
            link.ok("AUTH", "ann", "")
            reply = link.call("CLUSTER", "DELSTEP", "shop:{bank}", 0, 256, "DELETE", "*", "*")
            equal("NOPERM" not in str(reply), is_allowed, f"{rules}: {reply}")


# ---- files


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def files(context):
    """ACL files are loaded, rejected and saved as in redis-server, and each server loads the other's file."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        paths = [os.path.join(directory, name, "users.acl") for name in ("theirs", "ours")]

        def write(text):
            for path in paths:
                os.makedirs(os.path.dirname(path), exist_ok=True)
                with open(path, "w", encoding="utf-8", newline="") as file:
                    file.write(text)

        def ask(*command):
            want, got = (frame.replace(path.encode(), b"FILE").replace(b".WARNING", b". WARNING")
                         for frame, path in zip(both.ask(*command), paths))
            equal(got, want, f"{command}")
            return got

        write(FILE)
        both = Both(stack.enter_context(context.serve_referee(aclfile=paths[0])),
                    stack.enter_context(context.serve(aclfile=paths[1])), judge=False)
        users = ask("ACL", "LIST")
        require(users.count(b"user ") == 3 and b"(~x resetchannels -@all +mget)" in users, f"{users}")
        for text in BROKEN_FILES:
            write(text)
            require(ask("ACL", "LOAD").startswith(b"-ERR "), f"loads {text!r}")
            equal(ask("ACL", "LIST"), users, f"after {text!r}")
        equal(ask("ACL", "SAVE"), b"+OK\r\n")
        equal([os.listdir(os.path.dirname(path)) for path in paths], [["users.acl"]] * 2, "nothing else is left there")
        os.rename(paths[0], f"{directory}/saved")
        os.rename(paths[1], paths[0])
        os.rename(f"{directory}/saved", paths[1])
        equal(ask("ACL", "SETUSER", "carl"), b"+OK\r\n")
        equal([ask("ACL", "LOAD"), ask("ACL", "LIST")], [b"+OK\r\n", users], "what the other saved")
        write(FILE.replace("\n", "\r\n").replace("bob", "bib"))
        equal([ask("ACL", "LOAD"), ask("ACL", "LIST")], [b"+OK\r\n", users.replace(b"bob", b"bib")], "CRLF")
        if not context.is_redis:
            write("\ufeff# Redis 7 refuses a comment, Redis 8 skips it.\n" + FILE.strip())
            equal(both.links[1].ok("ACL", "LOAD"), b"OK", "a byte-order mark and a comment")
            both.links[1].send(encode("ACL", "LIST"))
            equal(in_order(both.links[1].frame()), users, "a byte-order mark")
        for path in paths:
            shutil.rmtree(os.path.dirname(path))
        require(all(ask("ACL", word).startswith(b"-ERR ") for word in ("LOAD", "SAVE")), "without a directory")


@check(timeout=30, shards=(1,))
def broken_at_start(context):
    """With an invalid ACL file the server does not start, and names the file and line."""
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "users.acl")
        for text, line in (("user ann on\n\nuser bob bogus\n", 3), ("nobody\n", 1)):
            with open(path, "w", encoding="ascii") as file:
                file.write(text)
            server = Server.spawn(redis_command(context.server, {"aclfile": path})[0] if context.is_redis else
                                  fulmar_command(context.server, {"aclfile": path, "shards": 1, "max_memory": "64MiB"}))
            try:
                code, said = server.wait(10), server.output("stdout") + server.output("stderr")
                require(code > 0 and re.search(rf"{re.escape(path)}\D{{1,9}}{line}\b", said), f"{code}: {said}")
            finally:
                server.kill()


# ---- the log, and connections


@check(timeout=30, shards=(1, 2), dispatch=("borrow",))
def log(context):
    """ACL LOG shows what was denied, to which user, and how often."""
    attempts = """AUTH ann pw; GET b; get b; MGET a b; CONFIG GET x; DEL a; PING; MULTI; GET b; del b; EXEC; GET;
        AUTH ann no; HELLO 2 AUTH nobody x; MULTI; AUTH ann no; EXEC; GET b;
        EVAL return(redis.call('get','b')) 0; EVAL return(redis.pcall('set','a','b')) 0;
        EVAL redis.pcall('publish','b','c');return(redis.acl_check_cmd('get','c')) 0;
        MULTI; EVAL return(redis.call('get','b')) 0; EXEC; EVAL return(redis.call('get','a')) 0"""

    def shown(entry):
        fields = dict(zip(entry[::2], entry[1::2]))
        require(0 <= float(fields.pop(b"age-seconds")) < 20, f"{entry}")
        return [*fields.items()][:-1], re.search(rb" user=\S*", fields[b"client-info"])[0]

    with context.serve_referee() as referee, context.serve() as server:
        both = Both(referee, server)
        both.ask("ACL", "SETUSER", "ann", "on", ">pw", "+get", "+mget", "+multi", "+exec", "+eval", "+publish", "~a")
        for port in both.ports:
            talk(port, [command.split() for command in attempts.split(";")])
        for question in ((), ("2",), ("100",), ("0",), ("-1",)):
            wanted, got = ([shown(entry) for entry in link.ok("ACL", "LOG", *question)] for link in both.links)
            for entry, want in itertools.zip_longest(got, wanted):
                equal(entry, want, f"ACL LOG {question}")
        equal([both.ask("ACL", "LOG", "reset"), both.ask("ACL", "LOG")], [[b"+OK\r\n"] * 2, [b"*0\r\n"] * 2])


@check(timeout=30)
def connections(context):
    """CLIENT LIST names the user; a disabled user stays connected but can't log in; a deleted one is disconnected."""
    with context.serve() as server, Connection(server.port) as judge, contextlib.ExitStack() as stack:
        def connect(name, count):
            judge.ok("ACL", "SETUSER", name, "on", "nopass", "allkeys", "allcommands")
            links = [stack.enter_context(Connection(server.port)) for _ in range(count)]
            for link in links:
                link.ok("AUTH", name, "x")
                equal(link.ok("ACL", "WHOAMI"), name.encode())
            return links

        anns, bobs = connect("ann", 8), connect("bob", 2)
        listed = re.findall(r" user=(\S*)", judge.ok("CLIENT", "LIST").decode())
        equal(sorted(listed), ["ann"] * 8 + ["bob"] * 2 + ["default"], "CLIENT LIST")
        judge.ok("ACL", "SETUSER", "ann", "off")
        equal({link.ok("PING") for link in anns}, {b"PONG"}, "who was in")
        require("WRONGPASS" in str(judge.call("AUTH", "ann", "x")), "who is off comes in")
        equal(judge.ok("ACL", "DELUSER", "ann", "nobody"), 1)
        require(all(map(closed, anns)), "a deleted user is connected")
        connect("ann", 1)
        equal({link.ok("PING") for link in bobs}, {b"PONG"}, "another user")
        bobs[0].send(encode("ACL", "DELUSER", "bob") + encode("PING"))
        equal(bobs[0].frame(), b":1\r\n")
        require(all(map(closed, bobs)), "who deletes itself stays connected")


@check(timeout=30, shards=(1,))
def categories_and_passwords(context):
    """ACL CAT agrees on the commands that both servers have; ACL GENPASS returns the requested length."""
    with context.serve_referee() as referee, context.serve() as server:
        both = Both(referee, server)
        known = [{bytes(name) for entry in link.ok("COMMAND") for name in [entry[0], *(sub[0] for sub in entry[9])]}
                 for link in both.links]
        for category in both.links[0].ok("ACL", "CAT"):
            want, got = (set(link.ok("ACL", "CAT", category)) & known[0] & known[1] for link in both.links)
            require(got == want, f"ACL CAT {category} has or lacks {got ^ want}")
        for bits, length in ((), 64), ((1,), 1), ((5,), 2), ((4096,), 1024):
            words = {both.links[1].ok("ACL", "GENPASS", *bits).decode() for _ in range(3)}
            require(all(re.fullmatch(f"[0-9a-f]{{{length}}}", word) for word in words), f"GENPASS {bits}: {words}")
            require(len(words) == 3 or length < 3, f"GENPASS {bits} repeats itself")


# ---- HTTP and cluster


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def over_http(context):
    """GET, POST and DELETE need permission for GET, SET and DEL; the health and readiness pages need none."""
    json = ("-H", "Content-Type: application/json", "-d", '{"value":"new"}')
    methods = {"GET": (), "HEAD": ("-I",), "POST": json, "PUT": ("-X", "PUT", *json), "DELETE": ("-X", "DELETE")}
    users = {"reader": ("+get %R~k*", "GET HEAD"), "writer": ("+set %W~k*", "POST PUT"),
             "remover": ("+del ~k*", "DELETE"), "nobody": ("~*", ""), "keyless": ("+@all", "")}
    with context.serve() as server, Connection(server.port) as judge:
        url = f"http://127.0.0.1:{server.http_port}"
        judge.ok("ACL", "SETUSER", "judge", "on", ">a:b", "~*", "+@all")
        judge.ok("AUTH", "judge", "a:b")
        for user, (rules, allowed) in users.items():
            judge.ok("ACL", "SETUSER", user, "on", ">pw", *rules.split())
            for path in ("/k", "/other", "/k-none"):
                for method, arguments in methods.items():
                    judge.ok("MSET", "k", "old", "other", "old")
                    judge.ok("DEL", "k-none")
                    status, what = curl("-u", f"{user}:pw", *arguments, url + path)[0], f"{method} {path} of {user}"
                    if path == "/other" or method not in allowed.split():
                        equal(status, 403, what)
                        equal(judge.ok("MGET", "k", "other", "k-none"), [b"old", b"old", None], what)
                    elif path == "/k" or method in ("POST", "PUT"):
                        require(status in (200, 204), f"{what}: {status}")
                    else:
                        equal(status, 404, what)
        equal(curl("-u", "judge:a:b", f"{url}/k")[0], 200, "a password with a colon")
        judge.ok("ACL", "SETUSER", "reader", "off")
        for user in ("reader:pw", "writer:wrong", "none:pw", "judge:a"):
            equal(curl("-u", user, f"{url}/k")[0], 401, user)
        judge.ok("ACL", "SETUSER", "default", "reset", "on", "nopass", "+get", "~k")
        equal([curl(*what)[0] for what in ([f"{url}/k"], [f"{url}/other"], [*json, f"{url}/k"])], [200, 403, 403])
        judge.ok("ACL", "SETUSER", "default", "off")
        equal(curl(f"{url}/k")[0], 401, "without a name")
        for path in ("/-/healthz", "/-/readyz"):
            equal(curl(url + path)[0], 200, path)


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def changes_apply_to_http_requests_under_way(context):
    user = b"Host: localhost\r\nAuthorization: Bearer ann:pw\r\n"
    for change, is_allowed in ((("DELUSER", "ann"), False), (("SETUSER", "ann", "resetkeys"), False), (("SETUSER", "ann", ">more"), True)):
        with (context.serve() as server, Connection(server.port) as judge,
              Connection(server.http_port) as writer, Connection(server.http_port) as reader):
            judge.ok("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all")
            judge.ok("GUARD", "locked", "LOCK", 60_000)
            writer.send(b"PUT /late HTTP/1.1\r\n" + user + b"Content-Type: application/octet-stream\r\n"
                        b"Content-Length: 2\r\nExpect: 100-continue\r\n\r\n")
            equal(writer.take(25), b"HTTP/1.1 100 Continue\r\n\r\n")
            reader.send(b"GET /locked?wait=60 HTTP/1.1\r\n" + user + b"Cache-Control: stale-while-revalidate=1\r\n\r\n")
            wait_until(lambda: b"blocked_clients:1" in judge.ok("INFO", "clients"), 10, "the reader waits")
            judge.ok("ACL", *change)
            judge.ok("SET", "locked", "secret")
            writer.send(b"ab")
            equal((writer.take(12), judge.ok("EXISTS", "late")), (b"HTTP/1.1 204", 1) if is_allowed else (b"HTTP/1.1 403", 0), change)
            equal(closed(reader), not is_allowed, change)


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def in_a_cluster(context):
    """Users are cluster-wide: they reach all nodes within 2 s, apply wherever a key lives, and survive a restart."""
    with Cluster(context, 3) as cluster, contextlib.ExitStack() as stack:
        first, second, third = cluster.nodes

        def known(*names):
            users = first.call("ACL", "LIST")
            return all(node.call("ACL", "USERS") == [*names, b"default"] and node.call("ACL", "LIST") == users
                       for node in cluster.live())

        def connect(node, port):
            # A change must reach the node within this timeout.
            link = stack.enter_context(Connection(port, timeout=context.patience(2), host=node.host))
            link.ok("AUTH", "ann", "pw")
            return link

        first.call("ACL", "SETUSER", "ann", "on", ">pw", "~a*", "+@all", "-append")
        second.call("ACL", "SETUSER", "bob", "on", ">pw", "~*", "+@all", "(~tmp(*) +del)")
        refusal = second.call("ACL", "SETUSER", "bob", *[f"(~{'x' * 1_000})"] * 1_100)
        require("at most 1 MB" in str(refusal), f"rules that no other node could get: {refusal}")
        wait_until(lambda: known(b"ann", b"bob"), context.patience(2), "all nodes know both")
        links = [connect(node, port) for node in cluster.nodes
                 for port in (node.port, node.client_port, node.replica_port)]
        for link in links:
            for key in range(100):
                link.send(encode("GET", f"b{key}") + encode("APPEND", f"a{key}", "x") + encode("GET", f"a{key}"))
                equal([link.frame(), link.frame()], [NO_KEY, b"-" + no_command("append")], f"key {key}")
                got = link.frame()
                require(got == b"$-1\r\n" or got.startswith(b"-MOVED"), f"a{key}: {got}")
            link.send(encode("MGET", *(f"a{key}" for key in range(100)), "b"))
            equal(link.frame(), NO_KEY, "many keys")
        third.call("ACL", "DELUSER", "ann")
        require(all(map(closed, links)), "a deleted user is connected")
        wait_until(lambda: known(b"bob"), context.patience(2), "no node knows ann")
        third.terminate()
        first.call("ACL", "SETUSER", "carl", "on", ">pw")
        first.call("ACL", "DELUSER", "bob")
        third.start()
        cluster.wait_ready()
        wait_until(lambda: known(b"carl"), context.patience(2), "a node that was away learns what has changed")
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            node.start(wait=False)
        cluster.wait_ready()
        wait_until(lambda: known(b"carl"), context.patience(2), "all were away")


@check(timeout=30, shards=(4,), dispatch=("borrow",), only="fulmar")
def what_is_saved_is_loaded_again(context):
    """Also if several cores save at once."""
    with tempfile.NamedTemporaryFile(delete=False) as file, context.serve(aclfile=file.name) as server, Connection(server.port) as link:
        def save_often():
            with Connection(server.port) as own:
                equal({own.call("ACL", "SAVE") for _ in range(50)}, {b"OK"}, "ACL SAVE")

        os.chmod(file.name, 0o664)
        link.ok("ACL", "SETUSER", "all", "%R~*", "%W~*", "%R~more")
        link.ok("CONFIG", "SET", "requirepass", "passing")
        link.ok("ACL", "SETUSER", "default", "nopass")
        parallel(save_often, [()] * 6, 25)
        saved = link.ok("ACL", "LIST")
        link.ok("ACL", "LOAD")
        equal((link.ok("ACL", "LIST"), os.stat(file.name).st_mode & 0o777), (saved, 0o664), "the users, and the file's mode")


@check(timeout=30, shards=(1,), only="fulmar")
def damaged_records_open_no_node(context):
    with Cluster(context, 1, replicas=0) as cluster:
        (node,) = cluster.nodes
        node.call("ACL", "SETUSER", "app", "on", "nopass", "+@all", "-flushall")
        node.terminate()
        with open(path := f"{node.directory}/users.records", "rb") as file:
            whole = file.read()
        for text in bytes(len(whole)), whole[:whole.index(b" -flushall")]:
            with open(path, "wb") as file:
                file.write(text)
            done = subprocess.run(node.command(), capture_output=True, timeout=10, check=False)
            require(done.returncode == 1 and b"users.records is damaged" in done.stderr, done)


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="acl"))
