#!/usr/bin/env python3
"""Runs the black-box checks of a server binary, one process per check and configuration.

    run.py --server target/release/fulmar                  all checks, each in one configuration
    run.py --server target/release/fulmar ttl order_check  those whose name contains a word
    run.py --server /usr/bin/redis-server differential     the referee against itself
    run.py --list

Each check module can be run by itself with the same options. The last line of the output is `N passed, N failed`
(and `, N skipped` if some were); the exit code is 0 only if none failed and at least one passed.
"""

import argparse
import collections
import contextlib
import gc
import importlib
import multiprocessing
import os
import pathlib
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
import zlib

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

from checks import REGISTRY, Configuration, Context  # noqa: E402
from harness import CheckFailed, Skip, is_redis, require  # noqa: E402
from long_form import has_long_form  # noqa: E402

SKIP_EXIT_CODE = 77
POLL_SECONDS = 0.02
# For checks that run alongside cluster checks: a third of the default scheduling weight.
NICENESS = 5
SLOW = pathlib.Path(__file__).with_name("slow.txt")
ROOT = os.path.abspath(os.path.join(os.path.dirname(os.path.abspath(__file__)), "../../.."))


def fraction(text):
    part, count = map(int, text.split("/"))
    if not 1 <= part <= count:
        raise ValueError(text)
    return part, count


def parse_options(arguments):
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("words", nargs="*", help="parts of check names (default: all)")
    parser.add_argument("--skip", action="append", default=[], help="part of names to leave out")
    parser.add_argument("--skip-slow", action="store_true", help="leave out the checks in slow.txt")
    parser.add_argument("--skip-short", action="store_true", help="leave out the checks that --long does not change")
    parser.add_argument("--skips-max", type=int, default=sys.maxsize, help="fail if more checks are skipped")
    parser.add_argument("--part", default="1/1", type=fraction, help="only the I-th of N equal shares, as I/N")
    parser.add_argument("--configurations", choices=("one", "all"), default="one",
                        help="for each check; which one depends on its name and the seed")
    parser.add_argument("--server", default=os.path.join(ROOT, "target/release/fulmar"))
    parser.add_argument("--referee", default=shutil.which("redis-server"))
    parser.add_argument("--shards", default="1,2,4", help="shard counts, comma-separated")
    parser.add_argument("--dispatch", default="borrow,message", help="modes, comma-separated")
    parser.add_argument("--io", choices=("auto", "uring", "epoll"),
                        help="what servers reach the network by, where a check does not say")
    parser.add_argument("--long", action="store_true", help="full sizes instead of short forms")
    parser.add_argument("--seed", type=int, default=None, help="of random checks (default: new)")
    parser.add_argument("--timeout-scale", type=float, default=1.0)
    parser.add_argument("--jobs", type=int, default=1,
                        help="checks at a time; if several, as many checks of clusters run beside them")
    parser.add_argument("--fail-fast", action="store_true")
    parser.add_argument("--list", action="store_true")
    options = parser.parse_args(arguments)
    options.server = os.path.abspath(options.server)
    if options.seed is None:
        options.seed = int.from_bytes(os.urandom(4), "little")
    return options


def modules():
    """The names of the files that have checks, here and in folders by topic."""
    here = pathlib.Path(__file__).parent
    paths = [path for path in sorted(here.rglob("*.py")) if "\n@check(" in path.read_text(encoding="utf-8")]
    return [".".join(path.relative_to(here).with_suffix("").parts) for path in paths]


def configurations(options):
    """Each shard count in each dispatch mode; a single shard needs only one mode."""
    modes, counts = options.dispatch.split(","), [int(n) for n in options.shards.split(",")]
    for shards in counts:
        for mode in modes[:1] if shards == 1 else modes:
            yield Configuration(shards, mode)


def selected(options, module):
    """The (check, configuration) pairs to run, in order."""
    redis = is_redis(options.server)
    wanted = [Configuration(1, "none")] if redis else list(configurations(options))
    slow = SLOW.read_text().splitlines() if options.skip_slow else []
    for check in REGISTRY.values():
        if not check.name.startswith(f"{module}." if module else ""):
            continue  # registered by an import only
        if options.words and not any(word in check.name for word in options.words):
            continue
        if check.name in slow or any(word in check.name for word in options.skip):
            continue
        if options.skip_short and not has_long_form(check.function):
            continue
        chosen = [one for one in wanted if check.wants(one, redis)]
        if chosen and options.configurations == "one":
            chosen = [chosen[(zlib.crc32(check.name.encode()) + options.seed) % len(chosen)]]
        yield from ((check, configuration) for configuration in chosen)


class Job:
    """A running check, in a child process with its own session.

    The child is forked, since starting an interpreter and importing cost more than most checks; so this process must
    have no threads. `place` distinguishes the job from concurrent ones.
    """

    def __init__(self, check, configuration, options, place):
        self.title, self.started = title_of(check, configuration), time.monotonic()
        self.deadline = self.started + check.timeout * options.timeout_scale * (8 if options.long else 1)
        self.directory = tempfile.mkdtemp(prefix="fulmar-checks-")
        self.output = tempfile.TemporaryFile()
        self.child = multiprocessing.get_context("fork").Process(
            target=self._run, args=(check, configuration, options, place), name=self.title)
        self.child.start()

    def _run(self, check, configuration, options, place):
        os.setsid()
        if not check.is_of_cluster and not runs_alone(check, options):
            give_way()
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        # Garbage collection would copy all inherited pages.
        gc.freeze()
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        for stream in (1, 2):
            os.dup2(self.output.fileno(), stream)
        os.environ["TMPDIR"] = tempfile.tempdir = self.directory
        os.environ["FULMAR_CHECKS_PLACE"] = place
        if options.io:
            os.environ["FULMAR_IO"] = options.io
        # By default, an exception that ends a thread is only printed.
        thread_failures = []
        threading.excepthook = lambda failure: (thread_failures.append(failure), threading.__excepthook__(failure))
        try:
            check.function(Context(options.server, options.referee, configuration, options.long, options.seed))
            require(not thread_failures, "a thread failed")
        except Skip as reason:
            print(f"skip: {reason}", flush=True)
            sys.exit(SKIP_EXIT_CODE)
        except CheckFailed as failure:
            print(failure, flush=True)
            sys.exit(1)

    def is_over(self):
        """Whether the check has exited or timed out."""
        return not self.child.is_alive() or time.monotonic() > self.deadline

    def end(self):
        """Kills the session (only the check, its workers and its servers). Returns the arguments for `report`."""
        code = self.child.exitcode
        self.child.kill()
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.child.pid, signal.SIGKILL)
        self.child.join()
        shutil.rmtree(self.directory, ignore_errors=True)
        with self.output:
            self.output.seek(0)
            text = self.output.read().decode("utf-8", "replace") + ("\ntimed out" if code is None else "")
        verdict = {0: "ok", SKIP_EXIT_CODE: "skip"}.get(code, "FAIL")
        return verdict, self.title, time.monotonic() - self.started, text[-8000:]


def runs_alone(check, options):
    """Whether no other check runs at the same time."""
    return options.jobs == 1 or check.alone or (check.measures and options.long)


def give_way():
    """Lowers this session's priority: cluster nodes suspect each other if they have to wait for a CPU."""
    os.nice(NICENESS)
    # With autogroup scheduling, the kernel uses the session's nice value.
    with contextlib.suppress(OSError), open("/proc/self/autogroup", "w") as file:
        file.write(str(NICENESS))


def judged(pairs, options):
    """Runs the checks and yields each result when it is ready. Checks that must run alone come last."""
    alone, clusters, others = [], [], []
    for check, configuration in pairs:
        queue = alone if runs_alone(check, options) else clusters if check.is_of_cluster else others
        queue.append((check, configuration))
    for queue in (clusters, others):
        # Spread out the configurations of each check, and start with the longest timeouts.
        random.Random(0).shuffle(queue)
        queue.sort(key=lambda pair: -pair[0].timeout)
    # Cluster checks mostly wait for timers. Separate job slots keep a mix of both kinds running.
    yield from drain([[others, clusters], [clusters, others]] * options.jobs, options)
    yield from drain([[alone]], options)


def drain(places, options):
    """Runs one check at a time in each job slot of `places`; a slot is a list of queues in priority order."""
    jobs = {}
    try:
        while jobs or any(map(any, places)):
            for place, queues in enumerate(places):
                if place in jobs and jobs[place].is_over():
                    yield jobs.pop(place).end()
                if place not in jobs and (queue := next(filter(None, queues), None)):
                    jobs[place] = Job(*queue.pop(0), options, f"{place}/{len(places)}")
            time.sleep(POLL_SECONDS)
    finally:
        for job in jobs.values():
            job.end()


def run_all(pairs, options, counts):
    """Runs checks, reports and counts the results, and returns the failed ones."""
    failed = []
    with contextlib.closing(judged(pairs, options)) as results:
        for verdict, title, seconds, text in results:
            counts[verdict] += 1
            report(verdict, title, seconds, text)
            if verdict == "FAIL":
                failed.append((verdict, title, seconds, text))
                if options.fail_fast:
                    break
    return failed


def title_of(check, configuration):
    """The display name of a check in a configuration."""
    return f"{check.name} [{configuration}]"


def report(verdict, title, seconds, text):
    """One line per check, with its notes, or with its output when it failed."""
    print(f"{verdict:4} {title}  ({seconds:.1f} s)", flush=True)
    for line in text.splitlines():
        if verdict == "FAIL" or line.startswith(("note: ", "skip: ")):
            print("     " + line, flush=True)


def main(arguments=None, module=None):
    """Entry point; `module` limits it to the checks of one file."""
    options = parse_options(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    for name in [module] if module else modules():
        importlib.import_module(name)
    part, parts_count = options.part
    pairs = list(selected(options, module))[part - 1::parts_count]
    if options.list:
        print("\n".join(title_of(*pair) for pair in pairs))
        return 0
    if not os.access(options.server, os.X_OK):
        print(f"no server binary at {options.server}; build it or name one with --server")
        return 2
    print(f"server {options.server}, seed {options.seed}, {len(pairs)} checks", flush=True)
    failed = run_all(pairs, options, counts := collections.Counter())
    if failed:
        # Once more, since logs of CI are read from their end.
        print("\nthe failed checks again:")
        for result in failed:
            report(*result)
        print(f"repeat with --seed {options.seed}")
    skipped = f", {counts['skip']} skipped" if counts["skip"] else ""
    print(f"{counts['ok']} passed, {counts['FAIL']} failed{skipped}")
    return 1 if counts["FAIL"] or not counts["ok"] or counts["skip"] > options.skips_max else 0


if __name__ == "__main__":
    sys.exit(main())
