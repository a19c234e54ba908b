"""Fixed and random users, rules and commands for acl.py, and the code that compares two servers."""

import collections
import hashlib
import random
import re

from harness import CheckFailed, require
from resp import Connection, decode, encode

NAMES = ["ann", "Ann", "bob", "default", "-x", "", "a b"]
KEYS = ["a", "b", "ab", "b:1", "c", "[a]"]
# Names of command options. There are no numbers, so no command blocks and no key expires.
OPTIONS = ["GET", "get", "EX", "NX", "XX", "KEEPTTL", "PERSIST"]
PATTERNS = ["a", "b", "*b", "a*", "b:*", "?", "[ab]", "[^a]*", "\\[a]", "é", "", "**"]
PASSWORDS = ["", "one", "two words", "(", "é"]
WRONG = ["bogus", "+nosuch", "-nosuch", "+@nosuch", "+@", "+", "-", "~a b", "&a\tb", "%X~a", "%RR~a", "%R", "%",
         "#abc", "#" + "A" * 64, "!zz", "<never", "+config|", "+config|nosuch", "+config|get|x", "-select|0", "+|x",
         "on off", " on", "(on)", "(>one)", "((+get))", ")", "(+get", "~a)", "(+get '~a)", "()",
         "a\r\nb", "x" * 300, "~\x01"]

# For dialogues(): the users besides `default` (password `main`), and the dialogues, one per connection.
USERS = (
    "ann on >pw >other +@read +@write +@transaction +config|get +client +acl|whoami -@dangerous ~a* %R~r* %W~w*",
    "off >pw allkeys allcommands",
    "open on nopass allkeys +get (+set ~s) (+mget ~m1 ~m2)",
)
DIALOGUES = """
GET a; ACL WHOAMI; MULTI; NOSUCH; GET; AUTH; AUTH wrong; AUTH a b c; AUTH off pw; AUTH nobody pw; ACL WHOAMI;
    AUTH main; ACL WHOAMI
AUTH default main; ACL WHOAMI; AUTH ann other; ACL WHOAMI; AUTH ann wrong; ACL WHOAMI; AUTH main; ACL WHOAMI;
    RESET; ACL WHOAMI
HELLO 2 AUTH ann pw; ACL WHOAMI; HELLO; HELLO 2 AUTH ann wrong; HELLO 3 AUTH off pw; ACL WHOAMI;
    HELLO 2 AUTH open any; GET a; QUIT
AUTH ann pw; SET a1 v; GET a1; GET b; GET w; GET r; SET r v; SET w v; SET w v GET; SET w v EX get; SET w GET;
    GETSET w v; GETDEL w; GETEX r; GETEX w; GETEX a1; GETDEL a1; INCR w; APPEND w x; SETRANGE w 0 x; PERSIST w; TTL w
AUTH ann pw; MGET a r; MGET a b; MGET b a; MSET a 1 w 2; MSET a 1 r 2; DEL a w; DEL a r; UNLINK b;
    EXISTS r w a; EXISTS a b
AUTH ann pw; TYPE w; STRLEN w; TOUCH w r; TOUCH b; WATCH w; WATCH b; OBJECT ENCODING b; MEMORY USAGE b; MEMORY USAGE
AUTH ann pw; CONFIG SET a b; CONFIG SET; CONFIG GET nosuch; CONFIG; CONFIG NOSUCH; config set a b; CLIENT GETNAME;
    ACL LIST; ACL; ACL NOSUCH
AUTH ann pw; MULTI; SET a 1; GET b; EXEC; MULTI; ACL LIST; DISCARD; MULTI; SET a 1; GET a; EXEC; MULTI; MSET a 1 b 2;
    EXEC; GET a
AUTH ann pw; MULTI; AUTH ann wrong; AUTH open x; SET a 1; GET b; EXEC; MULTI; GET a; RESET; GET a
AUTH ann pw; MULTI; AUTH open x; SET a 1; EXEC; ACL WHOAMI; GET b
AUTH open any; GET b; SET s v; SET b v; GET s; MGET m1 m2; MGET m1 s; DEL s; MULTI; EXEC; DISCARD; PING; PING x; ECHO
AUTH main; ACL HELP x; ACL CAT; ACL CAT nosuch; ACL CAT a b; ACL GENPASS 0; ACL GENPASS x; ACL GENPASS 4097;
    ACL GENPASS 1 2; ACL LOG x; ACL LOG 1 2
AUTH main; ACL DELUSER; ACL DELUSER ann default; ACL DELUSER nobody; ACL GETUSER nobody; ACL GETUSER; ACL SETUSER;
    ACL SAVE; ACL LOAD; ACL WHOAMI x
AUTH main; ACL DRYRUN ann; ACL DRYRUN nobody GET a; ACL DRYRUN ann NOSUCH; ACL DRYRUN ann GET; ACL DRYRUN ann CONFIG x;
    ACL DRYRUN ann SET w v GET
AUTH main; CONFIG SET requirepass new; ACL GETUSER default; AUTH main; AUTH new; CONFIG SET requirepass main;
    ACL GETUSER default
"""

# For files().
FILE = f"""
user default on nopass ~* &* +@all

  user ann on  >pw #{"a" * 64} ~a* %R~r* %W~w* &news +@read -get +config|get -@dangerous (%W~w* +set) ( ~x +mget )\t
user bob off nopass resetchannels -@all +@all -select +select|0 -hset -@stream
"""
BROKEN_FILES = (
    "user ann on\n; no comment\n", "user ann on nopass # a comment\n", "user ann on\nuser ann on\n", "USER ann on\n",
    "\nuser ann +nosuch bogus\n\nuser bob >x ~* ~y\nuser\n", 'user "ann" "on"\n', "user  ann on\n", "ann on\n",
    "user ann (+get ~a\n", "user ann <pw\n", "user ann ~*\tallcommands\n", "user ann +config|get|x +config|nosuch")

# A user's per-command rules. Their order in redis-server depends on a random seed chosen at each start.
SINGLE_COMMANDS = re.compile(rb"(?: [+-][^\s@()][^\s()]*)+")


def without_own_commands(found):
    text = re.sub(rb" [+-](?:share|sentinel)[|\w]*", b"", found[1])
    return b"$%d\r\n%b" % (len(text), text)


def in_order(frame):
    """A reply with its per-command rules in alphabetical order, and without those for SHARE and SENTINEL, which redis-server lacks."""
    frame = re.sub(rb"\$\d+\r\n([^\r]* [+-](?:share|sentinel)[^\r]*)", without_own_commands, frame)
    return SINGLE_COMMANDS.sub(lambda found: b" ".join(sorted(found[0].split(b" "))), frame)


def commands(link):
    """Name -> entry of COMMAND's reply, with subcommands (`config|get`) in place of their container."""
    table = {}
    for entry in link.ok("COMMAND"):
        table.update({sub[0].decode(): sub for sub in entry[9] or [entry]})
    return dict(sorted(table.items()))


class Both:
    """Connections to the referee and the server under test, as the fixed user `judge` or as the default user."""

    def __init__(self, *servers, judge=True):
        self.ports = [server.port for server in servers]
        self.links = [Connection(port) for port in self.ports]
        self.anns = []
        self.verdicts = collections.Counter()
        for link in self.links if judge else ():
            link.ok("ACL", "SETUSER", "judge", "on", "nopass", "allkeys", "allchannels", "allcommands")
            link.ok("AUTH", "judge", "")

    def ask(self, *command, links=None):
        """Sends a command to both servers; returns both replies."""
        links = links or self.links
        for link in links:
            link.send(encode(*command))
        return [in_order(link.frame()) for link in links]

    def difference(self, step):
        """How the servers differ on a step, or None: in the reply, the resulting user, or what `ann:` may run."""
        if step[0] == "ann:":
            if not self.anns:
                self.anns = [Connection(port) for port in self.ports]
                self.ask("AUTH", "ann", "", links=self.anns)
            want, got = (verdict(step[1:], frame) for frame in self.ask(*step[1:], links=self.anns))
            self.verdicts[str(want)[:6]] += 1
        else:
            want, got = self.ask(*step)
            if want == got and step[1] == "SETUSER":
                step = ("ACL", "GETUSER", step[2])
                want, got = self.ask(*step)
            if step[1] == "LIST":
                # redis-server lists patterns beside `~*`, and then can't load its own line.
                want, got = (re.sub(rb"\$\d+\r\n", b"", frame) for frame in (want, got))
                want = re.sub(rb"(?<=[ (])((%[RW])?~\S* )*~\* ((%[RW])?~\S* )*", b"~* ", want)
        return None if want == got else f"{step}:\n  want {want!r}\n  got  {got!r}"

    def clear(self):
        """Deletes all users except `judge` and `default`, and revokes all permissions of `default`."""
        for link in self.anns:
            link.close()
        self.anns = []
        for link in self.links:
            names = set(link.ok("ACL", "USERS")) - {b"default", b"judge"}
            require(link.ok("ACL", "DELUSER", "none", *names) == len(names), f"not all of {names} are deleted")
            link.ok("ACL", "SETUSER", "default", "reset")

    def agree(self, rounds, make_steps):
        """Runs `rounds` rounds of new steps; on a difference, fails with a minimal reproduction."""
        def differ(steps):
            self.clear()
            return any(self.difference(step) for step in steps)

        for _ in range(rounds):
            self.clear()
            steps = []
            for step in make_steps():
                steps.append(step)
                if text := self.difference(step):
                    raise CheckFailed("\n".join([text, "to see it:", *map(str, shortest(steps, differ))]))


class Generator:
    """Seeded random rules and commands: rules cover the commands in `table`; only those in `run` are executed."""

    def __init__(self, seed, table, run=()):
        self.random = random.Random(seed)
        self.one = self.random.choice
        self.table = table
        self.run = [name for name in table if name.split("|")[0] in run]
        self.names = list(table) + sorted({name.split("|")[0] for name in table})
        self.categories = sorted({category.decode() for entry in table.values() for category in entry[6]})

    def chance(self, percent):
        """True with a probability of `percent` %."""
        return self.random.random() * 100 < percent

    def right(self):
        """A valid rule that a selector may also contain: about commands, keys or channels."""
        one = self.one
        return self.random.choices([
            lambda: one("+-") + one(self.names),
            lambda: one("+-") + one(self.categories),
            lambda: one(("+@all", "-@all", "allcommands", "nocommands")),
            # The first argument of a command that has no subcommands.
            lambda: f"+{one([name for name in self.table if '|' not in name])}|{one(KEYS)}",
            lambda: one(("~", "~", "%R~", "%W~", "%RW~", "%wr~")) + one(PATTERNS),
            lambda: one(("~*", "allkeys", "resetkeys", "%R~*", "%W~*")),
            lambda: "&" + one(PATTERNS),
            lambda: one(("&*", "allchannels", "resetchannels")),
        ], (12, 6, 1, 2, 8, 2, 2, 1))[0]()

    def selector(self):
        """A selector, in one argument or in several."""
        rules = [f'"{rule}"' if self.chance(3) and "\\" not in rule else rule
                 for rule in (self.right() for _ in range(self.random.randint(0, 4)))]
        text = self.one(("({})", "({})", "( {} )")).format(" ".join(rules))
        return text.split(" ") if self.chance(30) else [text]

    def rule(self):
        """The arguments of a random rule; a few are invalid or have their case swapped."""
        one, password = self.one, self.one(PASSWORDS)
        digest = hashlib.sha256(password.encode()).hexdigest()
        rule = self.random.choices([
            lambda: [self.right()],
            self.selector,
            lambda: [one(("on", "off", "nopass", "resetpass", "sanitize-payload", "skip-sanitize-payload", ""))],
            lambda: [one((">", ">", "<")) + password],
            lambda: [one("##!") + digest],
            lambda: [one(("reset", "clearselectors"))],
            lambda: [one(WRONG)],
        ], (20, 4, 4, 4, 2, 1, 2))[0]()
        return [part.swapcase() for part in rule] if self.chance(5) else rule

    def changes(self):
        """Commands that change users."""
        for _ in range(100):
            rules = [part for _ in range(self.random.randint(0, 4)) for part in self.rule()]
            yield ("ACL", "SETUSER", self.one(NAMES), *rules)
            if self.chance(5):
                yield ("ACL", "DELUSER", self.one(NAMES), self.one(NAMES))
        yield ("ACL", "LIST")
        yield ("ACL", "USERS")

    def attempts(self):
        """Creates a user and tries commands as that user; permission changes also apply within a transaction."""
        yield ("ACL", "SETUSER", "ann", "on", "nopass", self.one(("+@all", "-@all")), self.one(("~*", "~a*")))
        for _ in range(6):
            yield ("ACL", "SETUSER", "ann", *(self.selector() if self.chance(20) else [self.right()]))
        for _ in range(300):
            yield ("ACL", "DRYRUN", "ann", *self.command(list(self.table)))
            yield ("ann:", *self.command(self.run))
            if self.chance(15):
                yield ("ann:", self.one(("MULTI", "MULTI", "EXEC", "DISCARD")))
            if self.chance(2):
                yield ("ACL", "SETUSER", "ann", self.right())

    def command(self, names):
        """One of `names` with a valid argument count, or rarely one fewer; most arguments are key names."""
        name = self.one(names)
        words, arity = name.split("|"), self.table[name][1]
        count = abs(arity) - len(words) + (self.random.randint(0, 4) if arity < 0 else 0) - self.chance(2)
        # Redis 7.0 checks no key of a PFMERGE without sources.
        count += name == "pfmerge" and count == 1
        return (*words, *(self.one(OPTIONS if self.chance(15) else KEYS) for _ in range(count)))


def verdict(command, frame):
    """Reduces a reply to its exact permission error, QUEUED or "ran"; results of allowed commands aren't compared."""
    def of(reply):
        refused = isinstance(reply, str) and reply.startswith(("NOPERM", "EXECABORT", "NOAUTH"))
        return reply if refused or reply == b"QUEUED" else "ran"

    reply = decode(frame)
    return list(map(of, reply)) if command == ("EXEC",) and isinstance(reply, list) else of(reply)


def without(parts, fails):
    """Shrinks `parts` to a minimal failing sequence by removing ever smaller chunks."""
    size = len(parts)
    while size:
        start = 0
        while start < len(parts):
            fewer = parts[:start] + parts[start + size:]
            if fails(fewer):
                parts = fewer
            else:
                start += size
        size //= 2
    return parts


def shortest(steps, fails):
    """Shrinks `steps` to the commands, and the rules within them, that the failure needs."""
    steps = without(steps, fails)
    for place, step in enumerate(steps):
        if step[1] == "SETUSER":
            def still_fails(rules, before=steps[:place], start=step[:3], after=steps[place + 1:]):
                return fails([*before, start + rules, *after])
            steps[place] = step[:3] + without(step[3:], still_fails)
    return steps
