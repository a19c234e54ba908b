"""Raw values, times to live and conditions over HTTP, and its description."""

import concurrent.futures
import json
import os
import sys
import tempfile

from checks import check
from cluster_clients import run_tool
from harness import Skip
from http_values.requests import ask
from memcached.wire import ONCE
from redis_py import equal


@check(timeout=60, **ONCE)
def conditions(context):
    with context.serve() as server:
        def status(method, body=None, **headers):
            return ask(server, method, "key", body, {name.replace("_", "-"): text for name, text in headers.items()})[0]

        equal([status("PUT", b"x", If_Match="*"), status("PUT", b"\xff", If_None_Match="*"), status("PUT", b"x", If_None_Match="*")],
              [412, 204, 412], "existence")
        _, headers, body = ask(server, "GET", "key", headers={"Accept": "*/*"})
        equal([json.loads(body), headers["TTL"]], [{"value_base64": "/w=="}, None], "the default form")
        tag = headers["ETag"]
        equal([status("GET", If_None_Match=f'"1", W/{tag}'), status("GET", If_Match='"1"'), status("DELETE", If_Match=f"W/{tag}")],
              [304, 412, 412], "tags")
        equal([status("PUT", b"0", If_Match=tag, TTL="500"), status("DELETE", If_Match=tag)], [204, 412], "a used tag")
        ask(server, "PUT", "short", b"", {"TTL": "500"}, "?ttl=90")
        equal([80 < int(ask(server, "GET", key)[1]["TTL"]) <= 90 for key in ("short", "key")], [True, False], "times to live")

        def add_one(_):
            while True:
                _, headers, body = ask(server, "GET", "key")
                if status("PUT", b"%d" % (int(body) + 1), If_Match=headers["ETag"]) == 204:
                    return

        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(add_one, range(100)))
        equal(ask(server, "GET", "key")[2], b"100", "compare and set")


@check(timeout=100, **ONCE)
def as_described(context):
    program = f"{os.path.dirname(sys.executable)}/schemathesis"
    if not os.path.exists(program):
        raise Skip("no schemathesis")
    with context.serve() as server:
        os.chdir(tempfile.gettempdir())
        run_tool(program, "--config-file", f"{os.path.dirname(__file__)}/schemathesis.toml", "run", f"http://127.0.0.1:{server.http_port}/-/openapi.json", "--seed", str(context.seed), "--no-color",
                  "--max-examples", "300" if context.long else "15", timeout=600)
