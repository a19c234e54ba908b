"""One HTTP request with raw values."""

import contextlib
import http.client
import urllib.parse

RAW = "application/octet-stream"


def ask(server, method, key, body=None, headers=None, query=""):
    """(status, headers, body)"""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.http_port, timeout=30)) as connection:
        headers = {"Accept": RAW, **({} if body is None else {"Content-Type": RAW}), **(headers or {})}
        connection.request(method, "/" + urllib.parse.quote(key) + query, body, headers)
        response = connection.getresponse()
        return response.status, response.headers, response.read()
