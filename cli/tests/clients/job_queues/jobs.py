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
    assert results[-1].get(timeout=120) == numbers[-1]


def rq(action, url, numbers):
    from redis import Redis
    from rq import Queue, SimpleWorker
    # A job is moved between two lists with the queue's name, which a cluster must have on one node.
    queue = Queue(NAME, connection=Redis.from_url(url, socket_timeout=120))
    if action == "work":
        SimpleWorker([queue], connection=queue.connection).work(logging_level="WARNING")
        return
    job = None
    for number in numbers:
        job = queue.enqueue("jobs.announce", number, depends_on=job if number % 10 == 0 else None)
    assert job.latest_result(timeout=120).return_value == numbers[-1]


if __name__ == "__main__":
    library, action, port, *span = sys.argv[1:]
    first, count = map(int, span or (0, 0))
    {"celery": celery, "rq": rq}[library](action, f"redis://127.0.0.1:{port}", range(first, first + count))
