"""The registry of checks: what a check is, which configurations it runs in, and its context.

A check is a function of a `Context`, registered by `@check`. It starts the servers it needs by
`context.serve`, which also demands that each ends by SIGTERM with exit code 0. It fails by raising,
and skips by raising `Skip`. The runner runs each in a process of its own, in a session of its own,
so that a hang or a crash ends nothing but itself.
"""

import contextlib
import dataclasses
import multiprocessing
import os
import time
import traceback

from harness import CheckFailed, Server, Skip, fillable, is_redis, require
from resp import Connection

REGISTRY = {}
# A wait longer than this is a hang, however busy the machine is.
HANG_SECONDS = 15.0


@dataclasses.dataclass(frozen=True)
class Check:
    """One registered check."""

    name: str
    function: object
    timeout: float
    shards: tuple
    dispatch: tuple
    only: str
    alone: bool
    measures: bool

    @property
    def is_of_cluster(self):
        """Whether it starts a cluster, going by its name."""
        return any(word in self.name for word in ("cluster", "nodes", "returning."))

    def wants(self, configuration, redis):
        """Whether it runs in this configuration of this server."""
        if redis:
            return self.only != "fulmar"
        return ((self.shards is None or configuration.shards in self.shards)
                and (self.dispatch is None or configuration.shards == 1
                     or configuration.dispatch in self.dispatch))


@dataclasses.dataclass(frozen=True)
class Configuration:
    """How the server under test is started."""

    shards: int
    dispatch: str

    def __str__(self):
        return f"shards={self.shards}" + (f",{self.dispatch}" if self.shards > 1 else "")


def check(timeout, shards=None, dispatch=None, only="any", alone=False, measures=False):
    """Registers a check.

    `timeout` in seconds; `shards` and `dispatch` narrow the configurations (None: all that are
    requested); `only="fulmar"` leaves it out when the server under test is the referee. `alone`: it would
    disturb concurrent checks, or be disturbed by them. `measures`: it runs alone in the long form, which
    enforces its timing targets.
    """

    def register(function):
        path = os.path.relpath(function.__code__.co_filename, os.path.dirname(os.path.abspath(__file__)))
        module = os.path.splitext(path)[0].replace(os.sep, ".")
        name = f"{module}.{function.__name__}"
        # A module run by itself is loaded twice: as the program and by the runner.
        REGISTRY[name] = Check(name, function, timeout, shards, dispatch, only, alone, measures)
        return function

    return register


class Context:
    """A check's inputs: the server under test, the referee, and the run's options."""

    def __init__(self, server, referee, configuration, long, seed):
        self.server = server
        self.referee = referee
        self.configuration = configuration
        self.long = long
        self.seed = seed

    @property
    def is_redis(self):
        """Whether the server under test is the referee itself."""
        return is_redis(self.server)

    @contextlib.contextmanager
    def serve(self, **options):
        """A running server under test; see `Server.start` for options."""
        defaults = {"shards": self.configuration.shards, "max_memory": "256MiB"}
        if self.configuration.shards > 1:
            defaults["dispatch"] = self.configuration.dispatch
            # Otherwise the first core would serve a light load alone.
            defaults["cpus"] = ",".join(map(str, sorted(os.sched_getaffinity(0))))
        with running(Server.start(self.server, **{**defaults, **fillable(options)})) as server:
            yield server

    @contextlib.contextmanager
    def serve_referee(self, **options):
        """A running redis-server of the packaged version."""
        with running(Server.start(self.referee, **options)) as server:
            yield server

    def serve_newer_referee(self, **options):
        """The same for the redis-server 8 that NEWER_REDIS names."""
        binary = os.environ.get("NEWER_REDIS", "")
        if not os.path.exists(binary):
            raise Skip("NEWER_REDIS names no redis-server")
        return running(Server.start(binary, **options))

    def note(self, text):
        """Reports a measurement; the runner shows it even if the check passes."""
        print(f"note: {text}", flush=True)

    def target(self, is_met, text):
        """A bound on time or CPU. It depends on the machine, so only the long form, a benchmark, enforces it."""
        require(is_met or not self.long, text)
        if not is_met:
            self.note(f"missed: {text}")

    def patience(self, seconds):
        """The timeout for an event with a target of `seconds`: the short form only guards against a hang."""
        return seconds if self.long else max(seconds, HANG_SECONDS)


@contextlib.contextmanager
def running(server):
    """Stops a server gracefully at the end, or kills it if the check failed."""
    try:
        yield server
    except BaseException:
        if not server.is_alive():
            print(f"server ended with {server.process.returncode}", flush=True)
        if not server.is_redis:
            print(f"server's output ends:\n{server.log_tail()}", flush=True)
        server.kill()
        raise
    server.stop()


def parallel(function, argument_lists, seconds):
    """Runs `function(*arguments)` in one forked process each; returns their results in order.

    Fails the check if one raises or is not done after `seconds`. Call it from the main thread.
    """
    fork = multiprocessing.get_context("fork")
    workers = []
    for arguments in argument_lists:
        receiver, sender = fork.Pipe(duplex=False)
        process = fork.Process(target=_work, args=(function, arguments, sender), daemon=True)
        process.start()
        sender.close()
        workers.append((process, receiver))
    deadline = time.monotonic() + seconds
    results, failures = [], []
    for number, (process, receiver) in enumerate(workers):
        if not receiver.poll(max(0.0, deadline - time.monotonic())):
            failures.append(f"worker {number} hangs after {seconds} s")
            process.kill()
            continue
        try:
            is_ok, value = receiver.recv()
        except EOFError:
            is_ok, value = False, "died"
        (results if is_ok else failures).append(value if is_ok else f"worker {number}: {value}")
    for process, _ in workers:
        process.join(5)
    if failures:
        raise CheckFailed("\n".join(failures))
    return results


def _work(function, arguments, sender):
    try:
        sender.send((True, function(*arguments)))
    except BaseException as error:  # the parent reports it
        text = str(error) if isinstance(error, CheckFailed) else traceback.format_exc()
        sender.send((False, text))


def still_serves(port):
    """Fails unless a new connection is answered and a key can be written and read."""
    with Connection(port, timeout=5) as connection:
        require(connection.call("PING") == b"PONG", "no PONG")
        require(connection.call("SET", "still-serves", "yes") == b"OK", "SET failed")
        require(connection.call("GET", "still-serves") == b"yes", "GET failed")
        require(connection.call("DEL", "still-serves") == 1, "DEL failed")
