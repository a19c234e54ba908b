"""Jobs of Celery and RQ, which print their numbers.

    jobs.py celery|rq work PORT
    jobs.py celery|rq add PORT FIRST COUNT
"""

import os
import sys

NAME = os.environ.get("QUEUE", "{jobs}")


def announce(number):
    os.write(1, b"done %d\n" % number)
    return number


def patience_seconds(numbers):
    """How long to wait for the last job. One worker is much slower than the producer, so most jobs are still queued by then."""
    return 120 + len(numbers) // 40


def celery(action, url, numbers):
    from celery import Celery
    app = Celery("jobs", broker=url, backend=url)
    # One of its scripts uses two keys, which a cluster must have on one node.
    app.conf.broker_transport_options = {"global_keyprefix": NAME}
    task = app.task(name="announce")(announce)
    if action == "work":
        app.worker_main(["worker", "--pool=solo", "--without-mingle", "--without-gossip"])
        return
    results = [task.apply_async((number,), countdown=0.2 if number % 50 == 0 else None) for number in numbers]
    assert results[-1].get(timeout=patience_seconds(numbers)) == numbers[-1]


def rq(action, url, numbers):
    # Its scripts use keys of jobs, queues and rate limits, which a cluster must have on one node.
    os.environ["RQ_KEY_PREFIX"] = NAME
    from redis import Redis
    from rq import Queue, SimpleWorker
    from rq.rate_limit import RateLimit
    queue = Queue(connection=Redis.from_url(url, socket_timeout=patience_seconds(numbers)))
    if action == "work":
        SimpleWorker([queue], connection=queue.connection).work(logging_level="WARNING")
        return
    job = None
    for number in numbers:
        options = {0: {"depends_on": job}, 3: {"job_id": f"job{number}", "unique": True}, 5: {"rate_limit": RateLimit("limit", 10)}}
        job = queue.enqueue("jobs.announce", number, **options.get(number % 10, {}))
    assert job.latest_result(timeout=patience_seconds(numbers)).return_value == numbers[-1]


if __name__ == "__main__":
    library, action, port, *span = sys.argv[1:]
    first, count = map(int, span or (0, 0))
    {"celery": celery, "rq": rq}[library](action, f"redis://127.0.0.1:{port}", range(first, first + count))
